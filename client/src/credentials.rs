//! The credentials with which a client authenticates to brokers.

use crate::peer_auth::PeerSecret;
use crate::ticket;
use pubsub_api::access::Subject;
use reqwest::header::HeaderValue;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

/// The path at which a Kubernetes pod mounts a service account token that is issued specifically
/// for Pubsub.
pub const TOKEN_FILE: &str = "/var/run/secrets/pubsub.dev/token";
/// The path of every pod's default service account token. This token is also valid for the
/// Kubernetes API, so it is sent only to brokers inside the Kubernetes cluster, and only when they
/// require authentication.
const POD_TOKEN_FILE: &str = "/var/run/secrets/kubernetes.io/serviceaccount/token";
/// How long a token is cached before it is reread or reissued. Kubernetes renews token files long
/// before the tokens expire.
const KEPT: Duration = Duration::from_secs(10);
const TICKET_LIFE: Duration = Duration::from_secs(600);
const BYTE_ORDER_MARK: char = '\u{feff}';

/// The domain of this Kubernetes cluster's Services, such as `svc.cluster.local`.
static SERVICE_DOMAIN: LazyLock<Option<String>> =
    LazyLock::new(|| service_domain(&std::fs::read_to_string("/etc/resolv.conf").ok()?));

/// The credentials with which a client authenticates. They are never printed.
#[derive(Clone, Default)]
pub enum Credentials {
    /// No credentials, for clusters that do not require authentication.
    #[default]
    None,
    /// A bearer token.
    Token(String),
    /// A file that contains a token, which may be rotated.
    File(PathBuf),
    /// The cluster secret, which grants all permissions.
    Secret(PeerSecret),
    /// The file with a pod's default token for the Kubernetes API. The token is sent only to
    /// brokers in the same Kubernetes cluster, and only when they require authentication.
    Pod(PathBuf),
}

impl std::fmt::Debug for Credentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::None => "None",
            Self::Token(_) | Self::Secret(_) => "redacted",
            Self::File(_) => "File",
            Self::Pod(_) => "Pod",
        })
    }
}

impl Credentials {
    /// Returns the first of these credentials that the environment provides:
    ///
    /// 1. `PUBSUB_TOKEN`.
    /// 2. `PUBSUB_CLUSTER_SECRET`, which is set in the cluster's own pods. Its holder has all
    ///    permissions anyway.
    /// 3. The file that `PUBSUB_TOKEN_FILE` names, or else the pod's token file for Pubsub.
    /// 4. The pod's default service account token, unless `PUBSUB_TOKEN_FILE` is set but empty.
    pub fn from_environment() -> Self {
        let set = |name| {
            std::env::var(name)
                .ok()
                .filter(|value| !value.trim().is_empty())
        };
        if let Some(token) = set("PUBSUB_TOKEN") {
            return Self::Token(token);
        }
        if let Some(secret) =
            set("PUBSUB_CLUSTER_SECRET").and_then(|text| PeerSecret::new(&text).ok())
        {
            return Self::Secret(secret);
        }
        let there = |file| Some(PathBuf::from(file)).filter(|file| file.exists());
        let file = set("PUBSUB_TOKEN_FILE")
            .map(PathBuf::from)
            .or_else(|| there(TOKEN_FILE));
        let pod =
            || there(POD_TOKEN_FILE).filter(|_| std::env::var_os("PUBSUB_TOKEN_FILE").is_none());
        file.map(Self::File)
            .or_else(|| pod().map(Self::Pod))
            .unwrap_or_default()
    }

    /// Returns an error message if the credentials are unusable. Without this check, the user would
    /// see only the broker's "missing token" error.
    pub fn fault(&self) -> Option<String> {
        match self {
            Self::Token(token) if !is_sendable(token) => {
                Some("PUBSUB_TOKEN contains invalid characters: copy it again".to_owned())
            }
            Self::File(file) => {
                let name = file.display();
                match crate::text::read_file(file) {
                    Err(error) => Some(format!("can't read {name} (PUBSUB_TOKEN_FILE): {error}")),
                    Ok(token) if is_sendable(&token) => None,
                    Ok(_) => Some(format!(
                        "{name} (PUBSUB_TOKEN_FILE) must hold only the token, on one line"
                    )),
                }
            }
            _ => None,
        }
    }

    /// Returns an explanation if the pod's token is withheld from the broker at `url`.
    pub(crate) fn withheld_from(&self, url: &str) -> Option<String> {
        (matches!(self, Self::Pod(_)) && !is_inside(url)).then(|| {
            format!(
                "the service account token of this pod was not sent, because {url} may be outside the Kubernetes cluster: \
                 use an address of the form SERVICE.NAMESPACE.svc, or set PUBSUB_TOKEN_FILE"
            )
        })
    }

    fn token(&self) -> Option<String> {
        match self {
            Self::None => None,
            Self::Token(token) => Some(token.trim_start_matches(BYTE_ORDER_MARK).to_owned()),
            // If the file is unreadable, send no token and let the broker report the error.
            Self::File(file) | Self::Pod(file) => crate::text::read_file(file).ok(),
            Self::Secret(secret) => {
                Some(ticket::issue(secret, Subject::Administrator, TICKET_LIFE))
            }
        }
    }
}

fn is_sendable(token: &str) -> bool {
    let token = token.trim_start_matches(BYTE_ORDER_MARK).trim();
    token.bytes().all(|byte| byte.is_ascii_graphic())
}

/// Returns whether a URL's host is a name that only a Kubernetes cluster's DNS resolves.
fn is_inside(url: &str) -> bool {
    let host = reqwest::Url::parse(url)
        .ok()
        .and_then(|url| Some(url.domain()?.to_owned()));
    host.is_some_and(|host| is_service_name(&host, SERVICE_DOMAIN.as_deref()))
}

fn is_service_name(host: &str, service_domain: Option<&str>) -> bool {
    // `pubsub` is the default namespace and is not a top-level domain. Any other
    // `SERVICE.NAMESPACE` could be a public domain.
    if !host.strip_suffix(".pubsub").unwrap_or(host).contains('.') {
        return true;
    }

    let host = host.strip_suffix('.').unwrap_or(host);
    let domains = ["svc", "svc.cluster.local"].into_iter();
    domains
        .chain(service_domain)
        .filter_map(|domain| host.strip_suffix(domain))
        .any(|name| name.ends_with('.'))
}

/// Returns `svc.DOMAIN` if the DNS search list starts as the kubelet writes it:
/// `NAMESPACE.svc.DOMAIN svc.DOMAIN DOMAIN`. Other entries come from the node, and prove nothing.
fn service_domain(resolv_conf: &str) -> Option<String> {
    let mut lines = resolv_conf.lines().rev();
    let search = lines.find_map(|line| line.strip_prefix("search"))?;
    let mut entries = search.split_whitespace().map(|it| it.trim_end_matches('.'));
    let (namespace, services, cluster) = (entries.next()?, entries.next()?, entries.next()?);

    (namespace.split_once('.')?.1 == services && services.strip_prefix("svc.")? == cluster)
        .then(|| services.to_ascii_lowercase())
}

/// The cached `Authorization` header. Clones share it.
#[derive(Clone, Debug, Default)]
pub(crate) struct Bearer {
    shown: Arc<Mutex<Option<Shown>>>,
    /// Whether a broker has required authentication.
    asked: Arc<AtomicBool>,
}

#[derive(Debug)]
struct Shown {
    since: Instant,
    value: Option<HeaderValue>,
}

impl Bearer {
    /// Called when the broker at `url` requires authentication. Returns whether the pod's service
    /// account token may be sent to that broker. If so, later requests include the token.
    pub(crate) fn ask(&self, credentials: &Credentials, url: &str) -> bool {
        let has_one = matches!(credentials, Credentials::Pod(_)) && is_inside(url);
        self.asked.fetch_or(has_one, Ordering::Relaxed);
        has_one
    }

    /// Returns the `Authorization` header value for the broker at `url`, if there are credentials
    /// to send.
    pub(crate) fn value(&self, credentials: &Credentials, url: &str) -> Option<HeaderValue> {
        match credentials {
            Credentials::None => return None,
            Credentials::Pod(_) if !self.asked.load(Ordering::Relaxed) || !is_inside(url) => {
                return None;
            }
            _ => {}
        }
        let mut kept = self.shown.lock().expect("no holder of this lock panics");
        if let Some(shown) = kept.as_ref().filter(|shown| shown.since.elapsed() < KEPT) {
            return shown.value.clone();
        }
        let value = credentials.token().and_then(|token| {
            let mut value = HeaderValue::try_from(format!("Bearer {}", token.trim())).ok()?;
            value.set_sensitive(true);
            Some(value)
        });
        *kept = Some(Shown {
            since: Instant::now(),
            value: value.clone(),
        });
        value
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_token_of_every_pod_is_shown_only_inside_and_when_asked_for() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "abc\n").unwrap();
        let pod = Credentials::Pod(file.path().to_owned());
        for (url, inside) in [
            ("http://pubsub:8080", true),
            ("http://pubsub.shop.svc:8080", true),
            ("https://broker-0.pubsub.shop.svc.cluster.local", true),
            ("http://pubsub.pubsub:8080", true),
            ("http://pubsub.shop:8080", false),
            ("http://example.com", false),
            ("http://svc.example.test", false),
            ("http://pubsub.shop.svc.example.test", false),
            ("http://pubsub.shop.svc.cluster.local.example.test", false),
            ("http://10.0.0.1:8080", false),
            ("http://[::1]:8080", false),
        ] {
            let bearer = Bearer::default();
            assert_eq!(bearer.value(&pod, url), None, "{url}");
            assert_eq!(bearer.ask(&pod, url), inside, "{url}");
            assert_eq!(bearer.value(&pod, url).is_some(), inside, "{url}");
            assert_eq!(pod.withheld_from(url).is_none(), inside, "{url}");
        }
    }

    #[test]
    fn a_token_is_sent_without_the_line_end_of_its_file_and_never_printed() {
        let shown =
            |credentials: &Credentials| Bearer::default().value(credentials, "http://a").unwrap();
        let token = Credentials::Token("pst_abc\n".to_owned());
        assert_eq!(shown(&token), "Bearer pst_abc");
        assert!(!format!("{token:?} {:?}", shown(&token)).contains("abc"));
        let secret = PeerSecret::new("the secret of this cluster").unwrap();
        let ticket = shown(&Credentials::Secret(secret.clone()));
        let ticket = ticket
            .to_str()
            .unwrap()
            .strip_prefix("Bearer ")
            .unwrap()
            .to_owned();
        assert_eq!(
            ticket::read(&secret, &ticket).unwrap().0,
            Subject::Administrator
        );
        assert_eq!(
            Bearer::default().value(&Credentials::None, "http://a"),
            None
        );
        assert_eq!(token.fault(), None);
        assert!(
            Credentials::Token("pst_…".to_owned())
                .fault()
                .unwrap()
                .contains("copy it again")
        );
        assert!(
            Credentials::File("/no/such/file".into())
                .fault()
                .unwrap()
                .contains("/no/such/file")
        );
    }

    #[test]
    fn only_the_clusters_own_search_entry_is_trusted() {
        let pod = "shop.svc.k8s.test svc.k8s.test k8s.test svc.node.test";
        for (search, host, inside) in [
            (pod, "pubsub.shop.svc.k8s.test", true),
            (pod, "pubsub.shop.svc.k8s.test.", true),
            (pod, "pubsub.notsvc.k8s.test", false),
            (pod, "pubsub.k8s.test", false),
            (pod, "pubsub.svc.node.test", false),
            ("svc.node.test node.test", "pubsub.svc.node.test", false),
            (
                "a.test svc.node.test node.test",
                "pubsub.svc.node.test",
                false,
            ),
        ] {
            let domain = service_domain(&format!("search {search}\noptions ndots:5\n"));
            let found = is_service_name(host, domain.as_deref());
            assert_eq!(found, inside, "{host} with {search}");
        }
    }
}
