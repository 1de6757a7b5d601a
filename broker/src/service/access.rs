//! Who a caller is, and what it may do.

pub(crate) mod authorization;
pub(crate) mod caller;
pub(super) mod end_users;
pub(super) mod grants;
pub(super) mod tenant_ids;
pub(super) mod tenants;
