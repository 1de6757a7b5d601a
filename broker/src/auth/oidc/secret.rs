//! The console's client secret at an OIDC issuer.

use anyhow::{Context, ensure};
use serde::Deserialize;
use std::path::PathBuf;

/// The file that holds a client secret. It is read for each login, so that a new secret needs no
/// restart, and no configuration that might be logged contains the secret.
#[derive(Clone, Debug, Deserialize)]
#[serde(transparent)]
pub(crate) struct SecretFile(PathBuf);

impl SecretFile {
    /// Returns the secret, without the line feed that usually ends a file.
    ///
    /// # Errors
    /// Fails if the file is unreadable or empty. The error does not quote the path, in case the
    /// secret itself was configured in its place.
    pub(crate) async fn read(&self) -> anyhow::Result<String> {
        let file = self.clone();
        tokio::task::spawn_blocking(move || file.read_blocking()).await?
    }

    pub(super) fn read_blocking(&self) -> anyhow::Result<String> {
        let text =
            pubsub_client::text::read_file(&self.0).context("cannot read clientSecretFile")?;
        let secret = text.trim();
        ensure!(!secret.is_empty(), "clientSecretFile is empty");
        Ok(secret.to_owned())
    }
}
