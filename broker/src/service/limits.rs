//! What one caller may use of a broker: memory, shared pools and its tenant's quotas.

pub(super) mod holdings;
pub(crate) mod memory;
pub(crate) mod quotas;
