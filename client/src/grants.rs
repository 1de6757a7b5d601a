//! Grants, and what verifies the tokens of service accounts.

use crate::admin::Admin;
use crate::transport::{CallError, Request, segment};
use pubsub_core::access::accounts::AccountKeys;
use pubsub_core::access::{GrantSpec, GrantSpecs};
use reqwest::Method;

impl Admin {
    /// Returns all grants by name.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn grant_specs(&self) -> Result<GrantSpecs, CallError> {
        self.transport.json(Request::get("/admin/grants")).await
    }

    /// Creates a grant, or replaces the one of that name.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn set_grant_spec(
        &self,
        name: &str,
        grant: &GrantSpec,
    ) -> Result<GrantSpec, CallError> {
        let path = format!("/admin/grants/{}", segment(name));
        self.transport
            .json(self.change(Method::PUT, path).json(grant))
            .await
    }

    /// Returns what was last given to [`Admin::set_account_keys`], if anything.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn account_keys(&self) -> Result<Option<AccountKeys>, CallError> {
        self.transport
            .json(Request::get("/admin/account-keys"))
            .await
    }
}
