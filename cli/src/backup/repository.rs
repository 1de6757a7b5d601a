//! The objects in a directory or under one prefix of a bucket: manifests in `backups/`, checkpoints in
//! `runs/` and chunks in `data/`.

use super::encryption::{Key, OVERHEAD_BYTES, Undecrypted, decrypt};
use super::manifest::{Manifest, VERSION, checksum};
use super::storage::{StorageArgs, Store};
use crate::exit::Failure;
use futures::{StreamExt, TryStreamExt};
use object_store::path::Path;
use object_store::{ObjectMeta, ObjectStoreExt};
use pubsub_client::certificate::with_advice;
use pubsub_core::backup::chunks::Chunk;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use std::cell::Cell;
use std::collections::BTreeMap;

/// The folder that holds a manifest for each finished backup.
pub(crate) const BACKUPS: &str = "backups";
/// The folder that holds a checkpoint (a record of the progress so far) for each running or
/// interrupted backup.
pub(crate) const RUNS: &str = "runs";
/// The folder that holds the chunks of backed-up data. It has a subfolder for each run of
/// `pubsub backup`.
pub(crate) const DATA: &str = "data";

/// The versions that releases have written into a repository.
const VERSIONS: [u32; 4] = [3, 5, 7, VERSION];

/// A place that holds backups.
pub(crate) struct Repository {
    pub(crate) url: String,
    store: Store,
    key: Option<Key>,
    failed: Cell<bool>,
    damaged: Cell<bool>,
}

/// The objects in a folder, by name relative to the folder.
pub(crate) type Listing = BTreeMap<String, Listed>;

/// An object's metadata from a listing.
pub(crate) struct Listed {
    bytes: u64,
    pub(crate) modified_ms: i64,
}

/// Why an object cannot be read.
pub(crate) enum Unread {
    Missing(Failure),
    Corrupt(Failure),
    /// A problem with the encryption key, the format version or the storage, which would affect
    /// other objects too.
    Other(Failure),
}

impl From<Unread> for Failure {
    fn from(
        (Unread::Missing(failure) | Unread::Corrupt(failure) | Unread::Other(failure)): Unread,
    ) -> Self {
        failure
    }
}

/// A manifest or a checkpoint as it is stored.
#[derive(Serialize, Deserialize)]
struct Document<'a> {
    version: u32,
    sha256: &'a str,
    #[serde(borrow)]
    content: &'a RawValue,
}

/// Returns a new id for one run of `pubsub backup`. If the run finishes, the resulting backup has
/// the same id. Ids sort in order of creation.
pub(super) fn new_id() -> String {
    format!(
        "{}-{:08x}",
        jiff::Timestamp::now().strftime("%Y%m%dT%H%M%S%.3fZ"),
        rand::random::<u32>()
    )
}

fn is_id(text: &str) -> bool {
    const SHAPE: &str = "00000000T000000.000Z-00000000";
    let fits = |(one, shape): (u8, u8)| {
        if shape == b'0' {
            one.is_ascii_hexdigit()
        } else {
            one == shape
        }
    };
    text.len() == SHAPE.len() && text.bytes().zip(SHAPE.bytes()).all(fits)
}

fn is_chunk(name: &str) -> bool {
    name.split_once('/')
        .is_some_and(|(run, number)| is_id(run) && number.parse::<u64>().is_ok())
}

impl Repository {
    /// Opens a directory, which must exist, or a URL.
    pub(crate) fn at(location: &std::path::Path, args: &StorageArgs) -> Result<Self, Failure> {
        Ok(Self {
            key: Key::load(args.key_file.as_deref())?,
            store: Store::connect(location, args)?,
            url: location.to_string_lossy().trim_end_matches('/').to_owned(),
            failed: Cell::new(false),
            damaged: Cell::new(false),
        })
    }

    pub(crate) fn is_encrypted(&self) -> bool {
        self.key.is_some()
    }

    /// Returns whether a request has failed after all its retries. Callers should then stop,
    /// because each further request would spend just as long on retries.
    pub(crate) fn has_failed(&self) -> bool {
        self.failed.get()
    }

    /// Returns whether a chunk has turned out to be missing or corrupt.
    pub(crate) fn is_damaged(&self) -> bool {
        self.damaged.get()
    }

    fn note_damage(&self, name: &str) {
        if name.starts_with(DATA) {
            self.damaged.set(true);
        }
    }

    fn path(&self, name: &str) -> Path {
        self.store
            .prefix
            .parts()
            .chain(name.split('/').map(Into::into))
            .collect()
    }

    fn failure(&self, what: &str, name: &str, error: &object_store::Error) -> Failure {
        self.failed.set(true);
        // Add the innermost cause to the message, because the outer errors look the same for
        // different problems, such as a refused connection and an untrusted certificate.
        let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| {
            error.source()
        });
        let text = error.to_string();
        let cause = causes.last().map(ToString::to_string).unwrap_or_default();
        let text = if text.contains(&cause) {
            text
        } else {
            format!("{text}: {cause}")
        };
        let text = with_advice(text, error);
        Failure::local(format!("can't {what} {}/{name}: {text}", self.url)).hint(self.store.advice)
    }

    fn corrupt(&self, name: &str, why: &str) -> Unread {
        self.note_damage(name);
        Unread::Corrupt(Failure::local(format!(
            "{}/{name} is corrupt: {why}",
            self.url
        )))
    }

    fn missing(&self, name: &str) -> Unread {
        self.note_damage(name);
        Unread::Missing(Failure::local(format!("{}/{name} is missing", self.url)))
    }

    /// Lists a folder. Omits objects whose names a backup would not generate, so that unrelated
    /// objects are never deleted.
    pub(crate) async fn list(&self, folder: &str) -> Result<Listing, Failure> {
        let path = self.path(folder);
        let is_ours = if folder == DATA { is_chunk } else { is_id };
        let entry = |meta: ObjectMeta| {
            let name = meta
                .location
                .as_ref()
                .strip_prefix(path.as_ref())?
                .strip_prefix('/')?;
            let listed = Listed {
                bytes: meta.size,
                modified_ms: meta.last_modified.timestamp_millis(),
            };
            is_ours(name).then(|| (name.to_owned(), listed))
        };
        let entry = &entry;
        let list = || {
            let all = self.store.client.list(Some(&path));
            all.try_filter_map(move |meta| std::future::ready(Ok(entry(meta))))
                .try_collect::<Listing>()
        };
        self.store
            .retried(list)
            .await
            .map_err(|error| self.failure("list", folder, &error))
    }

    async fn put(&self, name: &str, content: Vec<u8>) -> Result<(), Failure> {
        let object = match &self.key {
            Some(key) => key.encrypt(name, &{ content }),
            None => content,
        };
        let stored = self.store.put(&self.path(name), object.into()).await;
        stored.map_err(|error| self.failure("write", name, &error))
    }

    async fn get(&self, name: &str) -> Result<Vec<u8>, Unread> {
        let (client, path) = (&self.store.client, &self.path(name));
        let get = || async move { client.get(path).await?.bytes().await };
        let object = match self.store.retried(get).await {
            Ok(object) => object,
            Err(object_store::Error::NotFound { .. }) => return Err(self.missing(name)),
            Err(error) => return Err(Unread::Other(self.failure("read", name, &error))),
        };
        decrypt(self.key.as_ref(), name, object.into()).map_err(|error| match error {
            Undecrypted::Corrupt => self.corrupt(name, "it cannot be decrypted"),
            // The key has already decrypted the chunk's manifest, so the key is correct. A chunk
            // that does not match the key is therefore corrupt.
            Undecrypted::Key(_) if name.starts_with(DATA) => self.corrupt(name, "it is not encrypted like its manifest"),
            Undecrypted::Key(why) => Unread::Other(Failure::local(format!("{}/{name} {why}", self.url)).hint(
                "all backups in one place use the same key, or none: check --key-file and PUBSUB_BACKUP_KEY",
            )),
        })
    }

    /// Deletes objects of a folder.
    pub(crate) async fn delete(&self, folder: &str, names: &[String]) -> Result<(), Failure> {
        let deleted = self.store.retried(|| self.try_delete(folder, names)).await;
        deleted.map_err(|error| self.failure("delete from", folder, &error))
    }

    async fn try_delete(&self, folder: &str, names: &[String]) -> object_store::Result<()> {
        let paths: Vec<_> = names
            .iter()
            .map(|name| Ok(self.path(&format!("{folder}/{name}"))))
            .collect();
        let mut results = self
            .store
            .client
            .delete_stream(futures::stream::iter(paths).boxed());
        while let Some(result) = results.next().await {
            match result {
                Ok(_) | Err(object_store::Error::NotFound { .. }) => {}
                // Garage, an S3-compatible store, reports a missing key in a bulk deletion as an
                // error, which `object_store` does not map to `NotFound`.
                Err(error) if error.to_string().contains("NoSuchKey") => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Uploads a chunk.
    pub(super) async fn put_chunk(&self, chunk: &Chunk, content: Vec<u8>) -> Result<(), Failure> {
        self.put(&format!("{DATA}/{}", chunk.object), content).await
    }

    /// Downloads a chunk and verifies it.
    pub(super) async fn chunk(&self, chunk: &Chunk) -> Result<Vec<u8>, Failure> {
        let name = format!("{DATA}/{}", chunk.object);
        let content = self.get(&name).await?;
        if checksum(&content) != chunk.sha256 {
            return Err(self
                .corrupt(&name, "its checksum does not match the manifest")
                .into());
        }
        Ok(content)
    }

    /// Checks that `data`, a listing of the [`DATA`] folder, contains `chunk` with the expected
    /// length.
    pub(super) fn check_listed(&self, data: &Listing, chunk: &Chunk) -> Result<(), Failure> {
        let name = || format!("{DATA}/{}", chunk.object);
        let overhead = if self.key.is_some() {
            OVERHEAD_BYTES
        } else {
            0
        };
        match data.get(&chunk.object) {
            Some(listed) if listed.bytes.checked_sub(overhead) == Some(chunk.bytes) => Ok(()),
            Some(_) => Err(self
                .corrupt(&name(), "its length does not match the manifest")
                .into()),
            None => Err(self.missing(&name()).into()),
        }
    }

    /// Writes a manifest or a checkpoint.
    pub(super) async fn put_document(
        &self,
        folder: &str,
        id: &str,
        content: Box<RawValue>,
    ) -> Result<(), Failure> {
        let sha256 = &checksum(content.get().as_bytes());
        let text = serde_json::to_vec(&Document {
            version: VERSION,
            sha256,
            content: &content,
        });
        self.put(&format!("{folder}/{id}"), text.expect("plain data"))
            .await
    }

    /// Reads a manifest or a checkpoint.
    pub(super) async fn document<T: DeserializeOwned>(
        &self,
        folder: &str,
        id: &str,
    ) -> Result<T, Unread> {
        let name = format!("{folder}/{id}");
        let text = self.get(&name).await?;
        let invalid = |error: serde_json::Error| self.corrupt(&name, &error.to_string());
        let Document {
            version,
            sha256,
            content,
        } = serde_json::from_slice(&text).map_err(invalid)?;
        if !VERSIONS.contains(&version) {
            let text = format!(
                "{}/{name} has format version {version}, which this program cannot read",
                self.url
            );
            return Err(Unread::Other(
                Failure::local(text).hint("use the `pubsub` version that wrote it"),
            ));
        }
        if checksum(content.get().as_bytes()) != sha256 {
            return Err(self.corrupt(&name, "its checksum does not match"));
        }
        serde_json::from_str(content.get()).map_err(invalid)
    }

    /// Reads the manifest of a backup.
    pub(crate) async fn manifest(&self, id: &str) -> Result<Manifest, Unread> {
        let manifest: Manifest = self.document(BACKUPS, id).await?;
        let is_valid = manifest.chunks().all(|chunk| is_chunk(&chunk.object))
            && manifest.logs().all(|(_, log)| log.start <= log.end);
        if is_valid {
            Ok(manifest)
        } else {
            Err(self.corrupt(&format!("{BACKUPS}/{id}"), "it has invalid entries"))
        }
    }

    /// Returns the ids of all backups, oldest first, or only the named one.
    pub(crate) async fn ids(&self, named: Option<&str>) -> Result<Vec<String>, Failure> {
        let mut ids: Vec<_> = self.list(BACKUPS).await?.into_keys().collect();
        ids.retain(|id| named.is_none_or(|named| named == id));
        if !ids.is_empty() {
            return Ok(ids);
        }
        let text = format!("{} holds no backup {}", self.url, named.unwrap_or_default());
        Err(Failure::usage(text.trim_end()).hint(format!(
            "`pubsub backups list {}` shows the backups",
            self.url
        )))
    }
}

/// Returns the JSON of a manifest or a checkpoint.
pub(super) fn json(value: &impl Serialize) -> Box<RawValue> {
    serde_json::value::to_raw_value(value).expect("keys are strings")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_names_that_a_backup_gives_are_ours() {
        let id = new_id();
        assert!(is_id(&id) && is_chunk(&format!("{id}/12")), "{id}");
        for name in [
            "notes.txt".to_owned(),
            id.clone(),
            format!("{id}/../1"),
            format!("x/data/{id}/1"),
        ] {
            assert!(!is_chunk(&name), "{name}");
        }
    }
}
