//! The rules of backups and restores.

pub mod chunks;
mod delayed;
pub mod expiry;
pub mod keys;
pub mod transactions;

pub use delayed::{Destination, delayed_import_batch, delayed_page, delayed_to_log};
pub use pubsub_api::backup::*;

#[cfg(test)]
mod tests;
