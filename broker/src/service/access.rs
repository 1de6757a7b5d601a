//! Who a caller is, and what it may do.

pub(crate) mod authorization;
pub(crate) mod caller;
pub(crate) mod end_users;
pub(crate) mod grants;
pub(super) mod tenant_ids;
pub(crate) mod tenants;
