//! Grants, and the keys that verify service account tokens.

use crate::admin::Admin;
use crate::transport::{CallError, Request, segment};
use pubsub_api::access::accounts::AccountKeys;
use pubsub_api::access::{GrantSpec, GrantSpecs};
use reqwest::Method;

impl Admin {
    /// Returns all grants, keyed by grant name.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn grant_specs(&self) -> Result<GrantSpecs, CallError> {
        self.transport.json(Request::get("/admin/grants")).await
    }

    /// Returns all grants with the verifiers of their SCRAM users, for a backup.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn export_grants(&self) -> Result<GrantSpecs, CallError> {
        // Brokers without SCRAM do not know the parameter, so send it only if it is needed.
        let listed = self.grant_specs().await?;
        if listed.values().all(|grant| grant.scram_users.is_empty()) {
            return Ok(listed);
        }

        let request = Request::get("/admin/grants").query("verifiers", true);
        self.transport.json(request).await
    }

    /// Creates a grant, or replaces the grant with that name.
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

    /// Returns the keys that were last set with [`Admin::set_account_keys`], if any.
    ///
    /// # Errors
    /// See [`CallError`].
    pub async fn account_keys(&self) -> Result<Option<AccountKeys>, CallError> {
        self.transport
            .json(Request::get("/admin/account-keys"))
            .await
    }
}
