//! The rules of backups and restores.

pub mod chunks;
mod delayed;
pub mod expiry;

pub use delayed::{delayed_import_batch, delayed_page};
pub use pubsub_api::backup::*;

#[cfg(test)]
mod tests;
