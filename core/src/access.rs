//! Authorization. All permissions are expressed as grants, which are stored in the metadata so that
//! every broker can authorize requests locally.

mod rights;

pub use pubsub_api::access::*;
pub use rights::{Rights, Source, administrators_fault};

use crate::feature::Feature;
use pubsub_api::access::scram::ScramVerifier;

/// Returns the feature that a cluster needs to store this grant.
pub fn required_feature(grant: &GrantSpec) -> Feature {
    if !grant.certificates.is_empty() {
        Feature::ClientCertificates
    } else if !grant.scram_users.is_empty() {
        Feature::ScramUsers
    } else if grant.is_extended() {
        Feature::ExtendedGrants
    } else {
        Feature::Grants
    }
}

/// Returns the verifiers of all SCRAM users that have this name.
pub fn scram_verifiers<'a>(grants: &'a GrantSpecs, name: &str) -> Vec<&'a ScramVerifier> {
    grants
        .values()
        .flat_map(|grant| &grant.scram_users)
        .filter(|user| user.name == name)
        .filter_map(|user| user.verifier.as_ref())
        .collect()
}
