//! A token or a password for the source.

use crate::signals::say;
use std::path::{Path, PathBuf};

pub(super) enum Secret {
    Text(String),
    File(PathBuf),
}

impl Secret {
    /// Takes the secret from an environment variable, or else from a file.
    pub(super) fn of(variable: &str, file: Option<&Path>) -> Option<Self> {
        let text = std::env::var(variable).ok();
        let Some(text) = text.filter(|text| !text.trim().is_empty()) else {
            return file.map(|file| Self::File(file.to_owned()));
        };
        if let Some(file) = file {
            say(&format!("[WARN] {variable} overrides {}", file.display()));
        }
        Some(Self::Text(text))
    }

    /// A file is read each time, so that its secret can rotate.
    pub(super) fn current(&self) -> Result<String, String> {
        match self {
            Self::Text(text) => Ok(text.clone()),
            Self::File(file) => pubsub_client::text::read_file(file)
                .map(|text| text.trim_end_matches(['\r', '\n']).to_owned())
                .map_err(|error| format!("can't read {}: {error}", file.display())),
        }
    }
}
