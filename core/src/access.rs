//! Authorization. All permissions are expressed as grants, which are stored in the metadata so that
//! every broker can authorize requests locally.

mod rights;

pub use pubsub_api::access::*;
pub use rights::{Rights, Source, administrators_fault};

use crate::feature::Feature;

/// Returns the feature that a cluster needs to store this grant.
pub fn required_feature(grant: &GrantSpec) -> Feature {
    if grant.is_extended() {
        Feature::ExtendedGrants
    } else {
        Feature::Grants
    }
}
