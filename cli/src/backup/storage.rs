//! Connects to the storage of a repository: a directory, Amazon S3, Azure Blob Storage or Google Cloud
//! Storage.

use crate::exit::Failure;
use bytes::Bytes;
use clap::Args;
use object_store::aws::{AmazonS3Builder, Checksum};
use object_store::azure::MicrosoftAzureBuilder;
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::{Certificate, ClientOptions, ObjectStore, ObjectStoreExt, RetryConfig};
use pubsub_core::amount;
use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;
use tokio::time::Instant;

/// Timeout for one request, which transfers up to 32 MiB.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(120);
/// Maximum number of retries of one request. It is deliberately so high that the time limit
/// `--retry-for` is always reached first.
const RETRIES_MAX: usize = 10_000;
/// Pause before a request is repeated after `400 RequestTimeout`.
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// Options of the commands that read or write backups.
#[derive(Debug, Args)]
#[command(next_help_heading = "Storage")]
pub(crate) struct StorageArgs {
    /// URL of another server with the same API [default: for s3://, the environment variable AWS_ENDPOINT_URL if it is set]
    #[arg(long, value_name = "URL")]
    endpoint: Option<String>,
    /// A file with the encryption key: 32 bytes in Base64 [default: the environment variable PUBSUB_BACKUP_KEY if it is set,
    /// otherwise no encryption]
    #[arg(long, value_name = "FILE")]
    pub(super) key_file: Option<PathBuf>,
    /// How long a failing request to the object storage is retried
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = duration)]
    retry_for: Duration,
}

/// The client of one directory or bucket.
pub(super) struct Store {
    pub(super) client: Box<dyn ObjectStore>,
    pub(super) prefix: object_store::path::Path,
    /// What to check if a request fails.
    pub(super) advice: &'static str,
    s3: Option<AmazonS3Builder>,
    /// The client for uploads, once an S3 server has demanded checksums.
    checksummed: OnceCell<Box<dyn ObjectStore>>,
    retry_for: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Service {
    S3,
    Azure,
    Google,
}

impl Store {
    pub(super) fn connect(location: &Path, args: &StorageArgs) -> Result<Self, Failure> {
        let url = parse(location)?;
        let mut s3 = None;
        pubsub_client::crypto::install();
        let (client, advice) = match &url {
            None if args.endpoint.is_some() => {
                return Err(Failure::usage("--endpoint does not apply to a directory"));
            }
            None if !location.is_dir() => {
                let text = format!("there is no directory {}", location.display());
                return Err(Failure::usage(text));
            }
            None => (
                boxed(LocalFileSystem::new_with_prefix(location).map(|it| it.with_fsync(true))),
                "check the directory's permissions and free space",
            ),
            Some((Service::S3, bucket, _)) => (
                boxed(s3.insert(amazon(bucket, args)?).clone().build()),
                "check the endpoint and its certificate (AWS_CA_BUNDLE), the bucket, the region (AWS_REGION) and the credentials",
            ),
            Some((Service::Azure, container, _)) => (
                boxed(azure(container, args)?.build()),
                "check the account (AZURE_STORAGE_ACCOUNT_NAME), the container and the credentials",
            ),
            Some((Service::Google, bucket, _)) => (
                boxed(google(bucket, args)?.build()),
                "check the bucket and the credentials (GOOGLE_APPLICATION_CREDENTIALS)",
            ),
        };
        let unusable =
            |error| Failure::usage(format!("can't use the storage: {error}")).hint(advice);
        Ok(Self {
            client: client.map_err(unusable)?,
            prefix: url.map(|(.., prefix)| prefix).unwrap_or_default(),
            advice,
            s3,
            checksummed: OnceCell::new(),
            retry_for: args.retry_for,
        })
    }

    /// Repeats a request while it fails with `400 RequestTimeout`, with which S3 ends a transfer
    /// that stalled. `object_store` retries the other transient errors, but no status 400.
    pub(super) async fn retried<T, F: Future<Output = object_store::Result<T>>>(
        &self,
        request: impl Fn() -> F,
    ) -> object_store::Result<T> {
        let started = Instant::now();
        let mut may_retry = true;
        loop {
            match request().await {
                Err(error) if may_retry && mentions(&error, "<code>requesttimeout</code>") => {}
                response => return response,
            }
            tokio::time::sleep(RETRY_PAUSE).await;
            may_retry = started.elapsed() < self.retry_for;
        }
    }

    /// Uploads an object. A bucket with Object Lock demands a checksum header, which some other
    /// servers reject. So it is sent only after an error has asked for it.
    pub(super) async fn put(
        &self,
        path: &object_store::path::Path,
        content: Bytes,
    ) -> object_store::Result<()> {
        loop {
            let checksummed = self.checksummed.get();
            let client = checksummed.unwrap_or(&self.client);
            match self
                .retried(|| client.put(path, content.clone().into()))
                .await
            {
                Err(error)
                    if let Some(s3) = self.s3.as_ref().filter(|_| checksummed.is_none())
                        && mentions(&error, "content-md5") =>
                {
                    let client = s3.clone().with_checksum_algorithm(Checksum::SHA256);
                    let client = boxed(client.build())?;
                    self.checksummed.get_or_init(|| client);
                }
                stored => return stored.map(drop),
            }
        }
    }
}

fn boxed(
    built: object_store::Result<impl ObjectStore>,
) -> object_store::Result<Box<dyn ObjectStore>> {
    Ok(Box::new(built?))
}

/// Returns whether an error contains the lowercase `text`. `object_store` exposes the server's
/// response only as a part of its message.
fn mentions(error: &object_store::Error, text: &str) -> bool {
    error.to_string().to_ascii_lowercase().contains(text)
}

/// Parses a duration such as `30d`.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    amount::milliseconds(text)
        .map(Duration::from_millis)
        .ok_or_else(|| "use a duration such as 12h or 30d".to_owned())
}

/// Returns the service, the bucket and the prefix of a URL, or `None` if `location` is a local
/// directory. Error messages omit the URL, because it may contain a password.
pub(super) fn parse(
    location: &Path,
) -> Result<Option<(Service, String, object_store::path::Path)>, Failure> {
    let text = location.to_string_lossy();
    let is_scheme = |scheme: &str| {
        scheme.starts_with(|first: char| first.is_ascii_alphabetic())
            && scheme
                .chars()
                .all(|one| one.is_ascii_alphanumeric() || "+.-".contains(one))
    };
    // With one slash, the URL is mistyped. A directory of that name would not outlive a pod.
    let Some((scheme, rest)) = text
        .split_once(":/")
        .filter(|(scheme, _)| is_scheme(scheme))
    else {
        return Ok(None);
    };
    let rest = rest.strip_prefix('/').unwrap_or_default();
    let hint =
        "use a local directory, s3://BUCKET/PREFIX, az://CONTAINER/PREFIX or gs://BUCKET/PREFIX";
    let service = match scheme {
        "s3" => Service::S3,
        "az" => Service::Azure,
        "gs" => Service::Google,
        _ => return Err(Failure::usage(format!("{scheme}:// URLs are not supported")).hint(hint)),
    };
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    let is_name = bucket.starts_with(|first: char| first.is_ascii_alphanumeric())
        && bucket
            .chars()
            .all(|one| one.is_ascii_alphanumeric() || "._-".contains(one));
    match object_store::path::Path::parse(prefix) {
        Ok(prefix) if is_name => Ok(Some((service, bucket.to_owned(), prefix))),
        _ => Err(Failure::usage("the URL has an invalid bucket name or prefix").hint(hint)),
    }
}

/// Returns the environment variables with a prefix. They are trimmed, because a Kubernetes Secret that
/// was created from a file ends with a line feed.
fn variables(prefix: &str) -> BTreeMap<String, String> {
    let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        Some((name.into_string().ok()?, value.to_str()?.trim().to_owned()))
    };
    let all = std::env::vars_os().filter_map(text);
    all.filter(|(name, value)| name.starts_with(prefix) && !value.is_empty())
        .collect()
}

/// Returns the variables that a builder knows.
fn known<K: FromStr>(variables: BTreeMap<String, String>) -> impl Iterator<Item = (K, String)> {
    let all = variables.into_iter();
    all.filter_map(|(name, value)| Some((name.to_ascii_lowercase().parse().ok()?, value)))
}

fn client_options(endpoint: Option<&str>) -> Result<ClientOptions, Failure> {
    let options = ClientOptions::new().with_timeout(REQUEST_TIMEOUT);
    let Some(endpoint) = endpoint else {
        return Ok(options);
    };
    let host = endpoint
        .strip_prefix("https://")
        .or_else(|| endpoint.strip_prefix("http://"));
    let is_plain = |one: char| one.is_ascii_alphanumeric() || "._-:/[]".contains(one);
    if !host.is_some_and(|host| !host.is_empty() && host.chars().all(is_plain)) {
        return Err(Failure::usage(
            "the endpoint must be an http:// or https:// URL without credentials",
        ));
    }
    Ok(options.with_allow_http(endpoint.starts_with("http://")))
}

fn retries(args: &StorageArgs) -> RetryConfig {
    RetryConfig {
        max_retries: RETRIES_MAX,
        retry_timeout: args.retry_for,
        ..RetryConfig::default()
    }
}

fn azure(container: &str, args: &StorageArgs) -> Result<MicrosoftAzureBuilder, Failure> {
    let mut builder = MicrosoftAzureBuilder::new()
        .with_client_options(client_options(args.endpoint.as_deref())?)
        .with_retry(retries(args));
    for (key, value) in known(variables("AZURE_")) {
        builder = builder.with_config(key, value);
    }
    if let Some(endpoint) = &args.endpoint {
        builder = builder.with_endpoint(endpoint.clone());
    }
    Ok(builder.with_container_name(container))
}

fn google(bucket: &str, args: &StorageArgs) -> Result<GoogleCloudStorageBuilder, Failure> {
    let mut builder = GoogleCloudStorageBuilder::new()
        .with_client_options(client_options(args.endpoint.as_deref())?)
        .with_retry(retries(args));
    for (key, value) in known(variables("GOOGLE_")) {
        builder = builder.with_config(key, value);
    }
    if let Some(endpoint) = &args.endpoint {
        builder = builder.with_base_url(endpoint);
    }
    Ok(builder.with_bucket_name(bucket))
}

fn amazon(bucket: &str, args: &StorageArgs) -> Result<AmazonS3Builder, Failure> {
    let mut settings = variables("AWS_");
    add_profile(&mut settings)?;
    let specific = settings.remove("AWS_ENDPOINT_URL_S3");
    let endpoint = args
        .endpoint
        .clone()
        .or(specific)
        .or_else(|| settings.get("AWS_ENDPOINT_URL").cloned());
    let mut options = client_options(endpoint.as_deref())?;
    if let Some(file) = settings.get("AWS_CA_BUNDLE") {
        let unusable =
            |why: String| Failure::usage(format!("can't use {file} (AWS_CA_BUNDLE): {why}"));
        let pem = pubsub_client::text::read_file(file.as_ref())
            .map(String::into_bytes)
            .map_err(|error| unusable(error.to_string()))?;
        let all =
            Certificate::from_pem_bundle(&pem).map_err(|error| unusable(error.to_string()))?;
        options = all
            .into_iter()
            .fold(options, ClientOptions::with_root_certificate);
    }
    // Not every server has bulk deletion. `object_store` sends 20 single deletions at a time.
    let mut builder = AmazonS3Builder::new()
        .with_disable_bulk_delete(true)
        .with_client_options(options)
        .with_retry(retries(args));
    for (key, value) in known(settings) {
        builder = builder.with_config(key, value);
    }
    if let Some(endpoint) = endpoint {
        builder = builder.with_endpoint(endpoint);
    }
    Ok(builder.with_bucket_name(bucket))
}

/// Adds the access keys from the AWS shared credentials file to `settings`, because the
/// `object_store` crate does not read that file. Does nothing if environment variables already
/// provide credentials.
fn add_profile(settings: &mut BTreeMap<String, String>) -> Result<(), Failure> {
    if ["AWS_ACCESS_KEY_ID", "AWS_WEB_IDENTITY_TOKEN_FILE"]
        .iter()
        .any(|name| settings.contains_key(*name))
    {
        return Ok(());
    }
    let default = || std::env::home_dir().map(|home| home.join(".aws/credentials"));
    let file = settings
        .get("AWS_SHARED_CREDENTIALS_FILE")
        .map(PathBuf::from)
        .or_else(default);
    let text = file
        .and_then(|file| pubsub_client::text::read_file(&file).ok())
        .unwrap_or_default();
    let named = settings.get("AWS_PROFILE");
    let keys = profile(&text, named.map_or("default", String::as_str));
    if let Some(name) = named.filter(|_| keys.is_empty()) {
        return Err(Failure::usage(format!(
            "the AWS credentials file has no keys for the profile {name}"
        ))
        .hint("set the variables that `aws configure export-credentials --format env` prints"));
    }
    settings.extend(keys);
    Ok(())
}

/// Returns the credentials of the profile `name` in `text`, the contents of an AWS credentials
/// file. Each value is paired with the name of its environment variable, such as
/// `AWS_ACCESS_KEY_ID`.
fn profile(text: &str, name: &str) -> Vec<(String, String)> {
    let heading = format!("[{name}]");
    let section = text
        .lines()
        .map(str::trim)
        .skip_while(|line| *line != heading)
        .skip(1);
    let pairs = section
        .take_while(|line| !line.starts_with('['))
        .filter_map(|line| line.split_once('='));
    let pairs =
        pairs.map(|(key, value)| (key.trim().to_ascii_uppercase(), value.trim().to_owned()));
    let wanted = [
        "AWS_ACCESS_KEY_ID",
        "AWS_SECRET_ACCESS_KEY",
        "AWS_SESSION_TOKEN",
    ];
    pairs
        .filter(|(key, _)| wanted.contains(&key.as_str()))
        .collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn only_known_urls_name_buckets_and_paths_that_resemble_urls_are_directories() {
        let parsed = |text| {
            parse(Path::new(text))
                .map(|it| it.map(|(_, bucket, prefix)| format!("{bucket} {prefix}")))
        };
        for (url, parts) in [
            ("s3://b", "b "),
            ("az://b/", "b "),
            ("gs://b.c/x/y/", "b.c x/y"),
        ] {
            assert_eq!(parsed(url).unwrap().unwrap(), parts);
        }
        for url in [
            "s3://",
            "s3:/b/x",
            "s3://u:p@b/x",
            "s3://b/../x",
            "s3://b/x//y",
            "https://host/x",
            "file:///tmp/x",
        ] {
            assert!(parsed(url).is_err(), "{url}");
        }
        for path in ["backup", "monday-12:30", "./s3://b", "/mnt/a://b"] {
            assert_eq!(parsed(path).unwrap(), None, "{path}");
        }
    }

    #[test]
    fn a_profile_has_only_its_own_keys() {
        let text = "[a]\naws_access_key_id = 1\n# aws_session_token = 2\nregion = r\n[b]\naws_session_token=x==\n";
        assert_eq!(
            profile(text, "a"),
            [("AWS_ACCESS_KEY_ID".to_owned(), "1".to_owned())]
        );
        assert_eq!(
            profile(text, "b"),
            [("AWS_SESSION_TOKEN".to_owned(), "x==".to_owned())]
        );
        assert_eq!(profile(text, "default"), []);
    }
}
