//! Listing and changing tenants.

use crate::admin::Admin;
use crate::transport::{CallError, Request, segment};
use pubsub_api::wire::tenants::{Tenant, TenantDescription};
use reqwest::Method;
use serde_json::Value;

impl Admin {
    /// Returns tenants with their usage, sorted by name. A caller with permission to monitor gets
    /// all tenants, and other callers get only their own.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn tenants(&self) -> Result<Vec<TenantDescription>, CallError> {
        self.transport.json(Request::get("/admin/tenants")).await
    }

    /// Returns one tenant with its usage.
    ///
    /// # Errors
    /// `TENANT_NOT_FOUND` with status 404; otherwise see [`CallError`].
    pub async fn tenant(&self, name: &str) -> Result<TenantDescription, CallError> {
        self.transport.json(Request::get(path(name))).await
    }

    /// Creates a tenant, or replaces the tenant with that name.
    ///
    /// # Errors
    /// `CONFLICT` if the tenant's prefix (the start of its topic and group names) conflicts with
    /// other tenants or existing topics; otherwise see [`CallError`].
    pub async fn set_tenant(
        &self,
        name: &str,
        tenant: &Tenant,
    ) -> Result<TenantDescription, CallError> {
        self.transport
            .json(self.change(Method::PUT, path(name)).json(tenant))
            .await
    }

    /// Deletes a tenant. Its topics and groups remain.
    ///
    /// # Errors
    /// `TENANT_NOT_FOUND` with status 404; otherwise see [`CallError`].
    pub async fn delete_tenant(&self, name: &str) -> Result<(), CallError> {
        self.transport
            .json::<Value>(self.change(Method::DELETE, path(name)))
            .await
            .map(drop)
    }
}

fn path(name: &str) -> String {
    format!("/admin/tenants/{}", segment(name))
}
