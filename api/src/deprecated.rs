//! Deprecated items that were public in earlier releases and that the servers no longer use. They
//! remain so that existing programs still compile. Do not add new fields, codes or messages here.
//! [`crate::wire`] re-exports each item under the path at which it was released.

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
