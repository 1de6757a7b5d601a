//! Everything that released programs can name, but that servers no longer use. It is frozen: new
//! fields, codes and messages are not added here. [`crate::wire`] re-exports each item under its
//! released path.

#![allow(deprecated)]

mod constructors;
mod engine;
pub(crate) mod errors;
pub(crate) mod groups;
#[deprecated(
    since = "0.4.0",
    note = "brokers no longer use these types, which describe 0.3.0"
)]
#[warn(missing_docs)]
pub mod internal;
#[deprecated(
    since = "0.4.0",
    note = "brokers no longer use these types, which describe 0.3.0"
)]
#[warn(missing_docs)]
pub mod link;
#[deprecated(
    since = "0.4.0",
    note = "brokers no longer use these types, which describe 0.3.0"
)]
#[warn(missing_docs)]
pub mod replicate;
pub(crate) mod topic_options;
pub(crate) mod topics;
