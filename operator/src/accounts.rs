//! Sends brokers the data that they need to verify service account tokens: Kubernetes' signing
//! keys, its issuer and audiences, and the existing accounts.
//!
//! Each pass compares this data with the brokers' copy, so a cluster that has lost its volumes
//! receives all of the data again.

mod roll;

use crate::config::Watched;
use crate::reconcile::Context;
use anyhow::Context as _;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::StreamExt;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ServiceAccount;
use kube::ResourceExt;
use kube::api::Api;
use kube::core::PartialObjectMeta;
use kube::runtime::{WatchStreamExt, watcher};
use pubsub_client::Client;
use pubsub_client::transport::Request;
use pubsub_core::access::accounts::{ACCOUNT_KEYS_BYTES_MAX, AccountKeys};
use pubsub_core::wire::error::ProblemCode;
use roll::Roll;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tracing::{debug, info, warn};

/// The paths at which the Kubernetes API server publishes its token signing keys (`KEYS`) and its
/// issuer (`DISCOVERY`). By default, every service account may read both.
const KEYS: &str = "/openid/v1/jwks";
const DISCOVERY: &str = "/.well-known/openid-configuration";
/// The interval at which the operator updates the brokers' signing keys and account lists. Brokers
/// may lack a new key for this long.
const PERIOD: Duration = Duration::from_secs(5);
/// The timeout for one update of the brokers' keys and account lists. Without a timeout, a
/// connection to the API server could hang for minutes.
const PASS_TIME_MAX: Duration = Duration::from_secs(20);
/// The interval in seconds at which the watch on service accounts is renewed. If the watch's
/// connection is dead, the deletion of an account goes unnoticed for at most this long.
const WATCH_SECONDS: u32 = 25;
/// How long the operator collects events from the watch on service accounts before it first updates
/// the brokers.
const CATCH_UP: Duration = Duration::from_millis(200);
/// The maximum size of the document with signing keys and accounts that a controller of version
/// 0.2.0 accepts.
const RELEASED_BYTES_MAX: usize = 64 << 10;
/// The maximum number of issuers to keep, including former ones.
const ISSUERS_MAX: usize = 4;

type Account = PartialObjectMeta<ServiceAccount>;

struct Accounts {
    context: Arc<Context>,
    client: Client,
    /// The known service accounts, with one entry for each watch.
    rolls: Vec<Roll>,
    /// The file with the operator's own token, which Kubernetes renews.
    token_file: Option<String>,
    /// The keys and accounts that were last sent to the brokers. The operator remembers them
    /// because brokers of version 0.2.0 cannot return their stored copy.
    sent: Option<AccountKeys>,
}

/// Keeps the brokers' signing keys and account lists up to date. Runs until the future is dropped,
/// which is safe at any point.
pub(crate) async fn follow(context: Arc<Context>, client: Client) {
    let place = &context.config.place;
    let scopes: BTreeSet<Option<String>> = match &place.watched {
        Watched::All => [None].into(),
        Watched::Namespaces(names) => names
            .iter()
            .chain([&place.namespace])
            .cloned()
            .map(Some)
            .collect(),
    };
    let mut events =
        futures::stream::select_all(scopes.iter().enumerate().map(|(index, scope)| {
            let kube = context.kube.clone();
            let api: Api<Account> = match scope {
                Some(namespace) => Api::namespaced(kube, namespace),
                None => Api::all(kube),
            };
            let events = watcher::watcher(api, watcher::Config::default().timeout(WATCH_SECONDS));
            events
                .default_backoff()
                .map(move |event| (index, event))
                .boxed()
        }));
    let token_file = kube::Config::infer()
        .await
        .ok()
        .and_then(|config| config.auth_info.token_file);
    let rolls = scopes.into_iter().map(Roll::new).collect();
    let mut accounts = Accounts {
        context,
        client,
        rolls,
        token_file,
        sent: None,
    };
    let mut logged = None;
    let mut failing = BTreeSet::new();
    let mut wait = CATCH_UP;
    loop {
        let mut until_pass = std::pin::pin!(events.by_ref().take_until(tokio::time::sleep(wait)));
        while let Some((index, event)) = until_pass.next().await {
            match event {
                Ok(event) => {
                    if !matches!(event, watcher::Event::Init) {
                        failing.remove(&index);
                    }
                    record(&mut accounts.rolls[index], event);
                }
                Err(error) if failing.insert(index) => {
                    warn!(%error, "service accounts cannot be watched; tokens of deleted ones may stay valid");
                }
                Err(error) => debug!(%error, "service accounts still cannot be watched"),
            }
        }
        let passed = tokio::time::timeout(PASS_TIME_MAX, accounts.pass()).await;
        let failure = passed
            .context("the pass timed out")
            .flatten()
            .err()
            .map(|error| format!("{error:#}"));
        accounts
            .context
            .metrics
            .account_keys_failing
            .set(i64::from(failure.is_some()));
        if let Some(reason) = failure.as_ref().filter(|_| failure != logged) {
            warn!(
                reason,
                "brokers may lack signing keys or accept revoked tokens; retrying"
            );
        }
        // Retry sooner after a failure, because newly started brokers reject every pod's token
        // until they have the keys.
        wait = if failure.is_some() {
            PERIOD / 2
        } else {
            PERIOD
        };
        logged = failure;
    }
}

fn record(roll: &mut Roll, event: watcher::Event<Account>) {
    let of = |account: &Account| {
        (
            account.namespace().unwrap_or_default(),
            account.uid().unwrap_or_default(),
        )
    };
    let now_ms = Timestamp::now().as_millisecond();
    match event {
        watcher::Event::Init => roll.begin_list(),
        watcher::Event::InitApply(account) => roll.listed(of(&account).0, of(&account).1),
        watcher::Event::InitDone => roll.end_list(now_ms),
        watcher::Event::Apply(account) => roll.created(of(&account).0, of(&account).1),
        watcher::Event::Delete(account) => roll.deleted(of(&account).0, &of(&account).1, now_ms),
    }
}

impl Accounts {
    async fn pass(&mut self) -> anyhow::Result<()> {
        // Read the time before the requests below, which may be slow. This timestamp tells the
        // brokers when the account lists were current, so it must not make them look more recent
        // than they are.
        let now_ms = Timestamp::now().as_millisecond();
        // Send nothing to a cluster that has authentication disabled. Such a cluster needs no keys,
        // and sending keys would raise its feature level, which prevents older brokers from
        // joining.
        let session: Value = self
            .client
            .transport()
            .json(Request::get("/session"))
            .await?;
        if session["subject"].is_null() {
            return Ok(());
        }
        let admin = self.client.admin();
        let held = match admin.account_keys().await {
            Err(error) if error.problem_code() == Some(ProblemCode::MethodNotAllowed) => {
                self.sent.clone()
            }
            held => held.context("read the brokers' signing keys")?,
        };
        let mut document = self.keys(held.as_ref()).await?;
        document.namespaces = held
            .as_ref()
            .map(|held| held.namespaces.clone())
            .unwrap_or_default();
        self.rolls
            .iter()
            .for_each(|roll| roll.update(&mut document.namespaces, now_ms));
        let mut missed = self.trim(&mut document, ACCOUNT_KEYS_BYTES_MAX).await?;
        if held.as_ref() != Some(&document) {
            let mut sent = admin.set_account_keys(&json!(document)).await;
            if sent
                .as_ref()
                .is_err_and(|error| error.problem_code() == Some(ProblemCode::ValidationFailed))
            {
                missed.extend(self.trim(&mut document, RELEASED_BYTES_MAX).await?);
                sent = admin.set_account_keys(&json!(document)).await;
            }
            sent.context("send the signing keys")?;
            if held.is_none_or(|held| held.keys != document.keys) {
                info!(
                    keys = document.keys.len(),
                    "sent the signing keys to the brokers"
                );
            }
        }
        self.rolls
            .iter_mut()
            .for_each(|roll| roll.prune(&document.namespaces));
        self.sent = Some(document);
        missed.truncate(10);
        anyhow::ensure!(
            missed.is_empty(),
            "too many service accounts: nothing is revoked in {missed:?}"
        );
        Ok(())
    }

    /// Reads the signing keys, issuers and audiences of service account tokens from Kubernetes.
    /// `held` is the brokers' current copy of this data. The result also includes former issuers
    /// from `held`.
    async fn keys(&self, held: Option<&AccountKeys>) -> anyhow::Result<AccountKeys> {
        let read = async |path: &str| -> anyhow::Result<Value> {
            let request = http::Request::get(path).body(Vec::new())?;
            self.context
                .kube
                .request(request)
                .await
                .with_context(|| format!("read {path}"))
        };
        let mut document = AccountKeys::default();
        document.keys = read(KEYS).await?["keys"]
            .as_array()
            .cloned()
            .unwrap_or_default();
        anyhow::ensure!(!document.keys.is_empty(), "{KEYS} lists no keys");
        let claims = match &self.token_file {
            Some(file) => {
                claims(&std::fs::read_to_string(file).with_context(|| format!("read {file}"))?)
            }
            None => Value::Null,
        };
        document.audiences = texts(&claims["aud"]);
        // Also read the issuer from the OpenID discovery document, because a changed issuer appears
        // there before it appears in the operator's token. Ignore errors, because access to the
        // document may be restricted.
        let announced = read(DISCOVERY).await.unwrap_or_default();
        // Keep former issuers, because pods keep their tokens for a while after the issuer changes.
        // The exception is when the brokers have none of the current signing keys. Their stored
        // issuers then come from a different Kubernetes cluster.
        let same_cluster =
            held.filter(|held| held.keys.iter().any(|key| document.keys.contains(key)));
        document.issuers = same_cluster
            .map(|held| held.issuers.clone())
            .unwrap_or_default();
        // If the operator's token has no audience, it is a legacy token. Its issuer is ignored,
        // because current tokens do not use that issuer.
        let own = texts(&claims["iss"])
            .into_iter()
            .filter(|_| !document.audiences.is_empty());
        for issuer in own.chain(texts(&announced["issuer"])).collect::<Vec<_>>() {
            if !document.issuers.contains(&issuer) {
                document.issuers.insert(0, issuer);
            }
        }
        document.issuers.truncate(ISSUERS_MAX);
        Ok(document)
    }

    /// Shrinks `document` to at most `bytes_max` bytes by removing the account lists of whole
    /// namespaces. Namespaces whose service accounts have permissions on the brokers are removed
    /// last. Returns any such namespaces that were removed.
    async fn trim(
        &self,
        document: &mut AccountKeys,
        bytes_max: usize,
    ) -> anyhow::Result<Vec<String>> {
        if roll::size(document) <= bytes_max {
            return Ok(Vec::new());
        }
        let admin = self.client.admin();
        let grants = admin
            .grant_specs()
            .await
            .context("list the brokers' grants")?;
        let mut patterns: Vec<String> = grants
            .values()
            .flat_map(|grant| grant.service_accounts.clone())
            .collect();
        // Ignore errors, because brokers of version 0.2.0 do not support listing tenants.
        let tenants = admin.tenants().await.unwrap_or_default();
        patterns.extend(
            tenants
                .into_iter()
                .flat_map(|tenant| tenant.tenant.members.service_accounts),
        );
        let mut named: BTreeSet<&str> = patterns
            .iter()
            .filter_map(|pattern| pattern.split('/').next())
            .collect();
        named.insert(&self.context.config.place.namespace);
        let prefixes: Vec<&str> = named
            .iter()
            .filter_map(|name| name.strip_suffix('*'))
            .collect();
        let matters = |name: &str| {
            named.contains(name) || prefixes.iter().any(|prefix| name.starts_with(prefix))
        };
        Ok(roll::trim(document, bytes_max, matters))
    }
}

/// Returns the claims of the operator's own token, or null if it is not a JSON Web Token.
fn claims(token: &str) -> Value {
    let payload = token
        .split('.')
        .nth(1)
        .and_then(|part| URL_SAFE_NO_PAD.decode(part).ok());
    payload
        .and_then(|payload| serde_json::from_slice(&payload).ok())
        .unwrap_or_default()
}

/// Returns the strings in a token's claim, which may be one string or an array of strings.
fn texts(claim: &Value) -> Vec<String> {
    let all = claim
        .as_array()
        .map_or(std::slice::from_ref(claim), Vec::as_slice);
    all.iter()
        .filter_map(Value::as_str)
        .map(str::to_owned)
        .collect()
}
