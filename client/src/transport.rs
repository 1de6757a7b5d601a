//! Sends a request to any available broker. Handles failover, retries, timeouts and request ids,
//! and classifies the outcome.
//!
//! An attempt goes to the broker that responded last. If that broker is unreachable or unavailable,
//! the next broker is tried immediately. The client backs off only after it has tried every broker
//! (see [`crate::retry`]). An attempt has an unknown outcome if the connection broke after the
//! request was sent, or if the broker reports the outcome as unknown. Such an attempt is retried
//! only if the request is [`Effect::Repeatable`].
//!
//! The client also discovers addresses from brokers. It uses a discovered address only while the
//! broker at that address belongs to the same cluster as the brokers that the user configured.

mod answer;
mod cluster;
mod connections;
mod identify;
mod notice;
mod open;
mod probe;
mod request;
mod verdict;

pub use answer::ANSWER_BYTES_MAX;
pub use notice::Notice;
pub use request::{Effect, Request, segment};

use crate::brokers::{BrokerBook, InvalidBroker, base_url};
use crate::credentials::Credentials;
use crate::retry::{Backoff, RetryPolicy};
use answer::{problem_of, read_body};
use bytes::Bytes;
use cluster::Cluster;
use connections::{Connections, lost};
use notice::{Progress, Told};
use probe::{ABANDONS_MAX, abandoned};
use pubsub_api::wire::error::{Detail, Problem, ProblemCode};
use pubsub_api::wire::formats::Formats;
use reqwest::StatusCode;
use reqwest::header::HeaderMap;
use serde::de::DeserializeOwned;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::time::Instant;
use verdict::{Failure, Verdict, judge};

/// How a client reaches its brokers.
#[derive(Clone, Debug)]
pub struct TransportConfig {
    /// The timeout for establishing a TCP connection, including the TLS handshake.
    pub connect_timeout: Duration,
    /// The timeout for one attempt of a request, from the first byte sent to the last byte
    /// received. Requests that have their own timeout, such as long-polls, do not use it.
    pub answer_timeout: Duration,
    /// The backoff between attempts, and the deadline after which retries stop.
    pub retry: RetryPolicy,
    /// The CA certificates (PEM) for verifying `https://` brokers. If empty, the system's
    /// certificates are used.
    pub ca_pem: Vec<Vec<u8>>,
    /// The credentials that authenticate the client. By default they come from the environment.
    pub credentials: Credentials,
    /// Applies only if the client authenticates with the cluster secret, which it then also uses
    /// for TLS. If `true`, TLS is required. If `false`, the client falls back to plaintext for
    /// brokers that do not support this kind of TLS.
    pub encrypted_only: bool,
    /// A callback for showing connection problems to the user. It is called within a second if no
    /// broker responds to a request, and again when a broker responds. To detect failures, programs
    /// should check the request's result instead.
    pub notice: Option<fn(&Notice)>,
}

impl TransportConfig {
    /// Sets the response timeout, [`TransportConfig::answer_timeout`].
    #[must_use]
    pub fn with_response_timeout(self, timeout: Duration) -> Self {
        Self {
            answer_timeout: timeout,
            ..self
        }
    }
}

impl Default for TransportConfig {
    fn default() -> Self {
        Self {
            connect_timeout: Duration::from_secs(2),
            answer_timeout: Duration::from_secs(10),
            retry: RetryPolicy::default(),
            ca_pem: Vec::new(),
            credentials: Credentials::from_environment(),
            encrypted_only: std::env::var("PUBSUB_TLS_ONLY")
                .is_ok_and(|value| !["", "0", "false"].contains(&value.as_str())),
            notice: None,
        }
    }
}

/// A broker's response to a successful request.
#[derive(Clone, Debug)]
pub struct Answer {
    /// The address of the broker that received the request.
    pub broker: String,
    /// The response headers.
    pub headers: HeaderMap,
    /// The response body.
    pub body: Bytes,
    /// The number of attempts that failed before this one.
    pub retries: u32,
    /// The number of failed attempts with an unknown outcome. A broker may have applied them.
    pub unknown_tries: u32,
}

/// An alias of [`Answer`].
pub type Response = Answer;

impl Answer {
    /// Parses the body as JSON.
    ///
    /// # Errors
    /// [`CallError::Malformed`] if the body is not valid JSON for the type `T`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, CallError> {
        serde_json::from_slice(&self.body).map_err(|source| CallError::Malformed {
            broker: self.broker.clone(),
            reason: source.to_string(),
        })
    }

    /// Returns a header's value as text, if the header is present.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }
}

/// Why a request failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    /// A broker rejected the request, and retrying would not help. Nothing was changed.
    #[error("{} ({})", problem.detail, problem.code_name())]
    Refused {
        /// The address of the broker.
        broker: String,
        /// The error that the broker returned.
        problem: Box<Problem>,
    },
    /// No broker accepted the request before the deadline. Nothing was changed.
    #[error("no broker accepted the request in {tries} attempts within {:.1} s; last error: {last}", waited.as_secs_f64())]
    Unavailable {
        /// The number of attempts.
        tries: u32,
        /// The total duration of the attempts.
        waited: Duration,
        /// The error of the last attempt.
        last: String,
    },
    /// The request may or may not have been applied.
    #[error("the outcome of the request is unknown: {last} (request id {request_id})")]
    Unknown {
        /// The error of the last attempt.
        last: String,
        /// The id that identifies the request in the brokers' logs.
        request_id: String,
    },
    /// The request was applied, but this client cannot parse the broker's response.
    #[error("the response from {broker} is malformed: {reason}")]
    Malformed {
        /// The address of the broker that sent the response.
        broker: String,
        /// What is wrong with the response.
        reason: String,
    },
}

impl CallError {
    /// Returns the error details if a broker rejected the request.
    pub fn problem(&self) -> Option<&Problem> {
        match self {
            Self::Refused { problem, .. } => Some(problem),
            Self::Unavailable { .. } | Self::Unknown { .. } | Self::Malformed { .. } => None,
        }
    }

    /// Returns the error code if a broker rejected the request.
    pub fn problem_code(&self) -> Option<ProblemCode> {
        self.problem().map(Problem::code)
    }
}

/// Why a client could not be created.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// A broker address is invalid, or no address was given. [`InvalidBroker`] has the details.
    #[error(transparent)]
    Broker(#[from] InvalidBroker),
    /// A CA certificate can't be read, or the HTTP client can't be set up.
    #[error("can't set up the HTTP client")]
    Http(#[source] reqwest::Error),
}

/// Sends requests to a set of brokers. Cloning is cheap, and clones share their information about
/// the brokers, such as discovered addresses.
#[derive(Clone, Debug)]
pub struct Transport {
    connections: Connections,
    /// Whether `https://` addresses were given. If so, addresses that brokers report are also
    /// contacted over HTTPS.
    secured: bool,
    book: Arc<Mutex<Book>>,
    cluster: Arc<Mutex<Cluster>>,
    reach: Reach,
    warning_handler: Arc<OnceLock<fn(&str)>>,
    config: Arc<TransportConfig>,
    ids: Arc<RequestIds>,
    told: Arc<Told>,
    /// The formats in which reads request records.
    pub(crate) formats: Formats,
    /// Whether a consumer's start time refers to the timestamps that producers set.
    pub(crate) by_created: bool,
}

/// One transport's own list of brokers. The list is updated from the address list in `Cluster`,
/// which transports share. `version` is that list's version at the last update.
#[derive(Clone, Debug)]
struct Book {
    brokers: BrokerBook,
    version: u64,
}

/// Which brokers a transport uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reach {
    One,
    /// The brokers that the user configured, and the brokers that have been discovered so far.
    Known,
    /// Like `Known`, but the transport also refreshes the list of brokers.
    Discovers,
}

#[derive(Debug)]
struct RequestIds {
    prefix: u64,
    next: AtomicU64,
}

impl RequestIds {
    fn next(&self) -> String {
        format!(
            "{:016x}-{}",
            self.prefix,
            self.next.fetch_add(1, Ordering::Relaxed)
        )
    }
}

impl Transport {
    /// Creates a transport to the brokers at `urls`. No request is sent yet.
    ///
    /// # Errors
    /// See [`ConnectError`].
    pub fn new<S: AsRef<str>>(urls: &[S], config: TransportConfig) -> Result<Self, ConnectError> {
        let urls: Vec<String> = urls
            .iter()
            .map(|url| base_url(url.as_ref()))
            .collect::<Result<_, _>>()?;
        let secured = urls.iter().any(|url| url.starts_with("https:"));
        let book = Book {
            brokers: BrokerBook::new(urls.clone())?,
            version: 0,
        };
        Ok(Self {
            connections: Connections::new(&config, secured)?,
            secured,
            book: Arc::new(Mutex::new(book)),
            cluster: Arc::new(Mutex::new(Cluster::new(urls))),
            reach: Reach::Known,
            warning_handler: Arc::default(),
            config: Arc::new(config),
            ids: Arc::new(RequestIds {
                prefix: rand::random(),
                next: AtomicU64::new(1),
            }),
            told: Arc::default(),
            formats: Formats::default(),
            by_created: false,
        })
    }

    /// Returns a transport that shares this one's connections and known addresses, but selects its
    /// broker independently. Unless this transport is restricted to one broker, the new transport
    /// also discovers other brokers.
    #[must_use]
    pub fn fork(&self) -> Self {
        let book = self
            .book
            .lock()
            .expect("no code panics while it holds the book")
            .clone();
        let reach = if self.reach == Reach::One {
            Reach::One
        } else {
            Reach::Discovers
        };
        Self {
            book: Arc::new(Mutex::new(book)),
            reach,
            ..self.clone()
        }
    }

    /// Returns a transport that shares this one's connections but uses only the broker at `url`.
    ///
    /// # Errors
    /// See [`InvalidBroker`].
    pub fn only(&self, url: &str) -> Result<Self, InvalidBroker> {
        let url = base_url(url)?;
        let book = Book {
            brokers: BrokerBook::new([url.clone()])?,
            version: 0,
        };
        let cluster = match self.with_cluster(|cluster| cluster.is_learned(&url)) {
            true => Arc::clone(&self.cluster),
            false => Arc::new(Mutex::new(Cluster::new(vec![url]))),
        };
        Ok(Self {
            book: Arc::new(Mutex::new(book)),
            cluster,
            reach: Reach::One,
            ..self.clone()
        })
    }

    /// Returns the configuration.
    pub fn config(&self) -> &TransportConfig {
        &self.config
    }

    /// Returns the currently known addresses, including discovered ones.
    pub fn brokers(&self) -> Vec<String> {
        self.with_book(|book| book.urls())
    }

    /// Adds broker addresses that a broker reported, and skips invalid ones. An added address is
    /// used only if the broker at that address belongs to this client's cluster.
    pub fn learn<S: AsRef<str>>(&self, urls: impl IntoIterator<Item = S>) {
        let urls: Vec<String> = urls
            .into_iter()
            .filter_map(|url| self.named(url.as_ref()))
            .collect();
        self.with_cluster(|cluster| cluster.learn(urls));
    }

    /// Returns the URL to use for an address that a broker reported. A client that was configured
    /// with HTTPS uses HTTPS for this address too, so that its token is not sent in plaintext.
    fn named(&self, url: &str) -> Option<String> {
        let url = base_url(url).ok()?;
        Some(if self.secured {
            url.replacen("http://", "https://", 1)
        } else {
            url
        })
    }

    /// Tries the broker at `url` first from now on, if this transport knows that address.
    pub fn prefer(&self, url: &str) {
        self.with_book(|book| book.prefer(url));
    }

    /// Sends the next attempt to a broker other than the one at `url`.
    pub fn avoid(&self, url: &str) {
        self.with_book(|book| book.failed(url, Instant::now()));
    }

    /// Like [`Transport::avoid`], but also sleeps briefly. If `url` is the only broker, the next
    /// attempt goes there again, and the sleep prevents a busy loop.
    ///
    /// # Cancel safety
    /// Dropping the future only cancels the sleep.
    pub(crate) async fn pass_over(&self, url: &str) {
        self.avoid(url);
        tokio::time::sleep(self.config.retry.first).await;
    }

    /// Sends a request and parses the response body as JSON.
    ///
    /// # Errors
    /// See [`CallError`].
    ///
    /// # Cancel safety
    /// See [`Transport::send`].
    pub async fn json<T: DeserializeOwned>(&self, request: Request) -> Result<T, CallError> {
        self.send(request).await?.json()
    }

    /// Sends a request to one broker after another until one responds.
    ///
    /// # Errors
    /// See [`CallError`]. Each variant documents whether the request was applied.
    ///
    /// # Cancel safety
    /// Dropping the future does not cancel a request that was already sent. It is then unknown
    /// whether the request was applied.
    pub async fn send(&self, request: Request) -> Result<Answer, CallError> {
        let progress = Progress::default();
        let answer = self
            .watched(&progress, request.waits, self.tries(&request, &progress))
            .await?;
        self.keep_discovering(&answer.broker).await;
        Ok(answer)
    }

    async fn watched<T>(
        &self,
        progress: &Progress,
        waits: bool,
        request: impl Future<Output = Result<T, CallError>>,
    ) -> Result<T, CallError> {
        match self.config.notice {
            Some(tell) => self.told.watch(tell, progress, waits, request).await,
            None => request.await,
        }
    }

    async fn tries(&self, request: &Request, progress: &Progress) -> Result<Answer, CallError> {
        let policy = self.config.retry;
        let mut backoff =
            Backoff::start(policy.within(request.deadline.unwrap_or(policy.deadline)));
        let request_id = self.ids.next();
        let mut tries = 0_u32;
        let mut unknown_tries = 0_u32;
        let mut round = 0_usize;
        let mut abandons_left = if request.is_probed { ABANDONS_MAX } else { 0 };
        // Some rejections apply only to the broker that returned them, so the request is retried at
        // another broker. `refusal` holds the most recent such rejection. If the retries run out,
        // that rejection is returned to the caller.
        let mut refusal = None;
        let mut last = String::new();
        loop {
            let broker = self.with_book(|book| book.pick(Instant::now()).to_owned());
            progress.asks(&broker);
            let outcome = match abandons_left {
                0 => Some(self.attempt(&broker, request, &request_id).await),
                // Boxed, so that the futures of other requests stay small.
                _ => Box::pin(self.probed_attempt(&broker, request, &request_id)).await,
            };
            let failure = match outcome {
                Some(Ok(answer)) => {
                    self.with_book(|book| book.succeeded(&broker));
                    return Ok(Answer {
                        retries: tries,
                        unknown_tries,
                        ..answer
                    });
                }
                Some(Err(failure)) => failure,
                None => {
                    // The attempt might have succeeded, so it must not use up the time for retries.
                    backoff.reset();
                    abandons_left -= 1;
                    abandoned(&broker)
                }
            };
            tries = tries.saturating_add(1);
            self.note_failure(&mut last, &broker, &failure);
            progress.failed(&last);
            tracing::debug!(%broker, %request_id, tries, what = %failure.what, "request failed");
            let mut at_least = Duration::ZERO;
            match failure.verdict {
                Verdict::No(problem) if unknown_tries == 0 => {
                    return Err(CallError::Refused { broker, problem });
                }
                Verdict::No(_) => {
                    return Err(CallError::Unknown {
                        last: failure.what,
                        request_id,
                    });
                }
                Verdict::Unknown if request.is_read_only => {}
                Verdict::Unknown if request.effect == Effect::Once => {
                    return Err(CallError::Unknown {
                        last: failure.what,
                        request_id,
                    });
                }
                Verdict::Unknown => unknown_tries = unknown_tries.saturating_add(1),
                Verdict::Unreached => {}
                Verdict::Again { at_least: asked } => {
                    at_least = asked.min(policy.cap);
                    refusal = None;
                }
                Verdict::NotHere(problem) => refusal = Some((broker.clone(), problem)),
                Verdict::SlowDown { at_least: asked } => {
                    at_least = asked;
                    refusal = None;
                    round = usize::MAX - 1;
                }
            }
            round += 1;
            if round != usize::MAX {
                self.avoid(&broker);
                if round < self.with_book(|book| book.len()) && !backoff.left().is_zero() {
                    continue;
                }
            }
            round = 0;
            if !backoff.wait(at_least).await {
                return Err(match refusal {
                    _ if unknown_tries > 0 => CallError::Unknown { last, request_id },
                    Some((broker, problem)) => CallError::Refused { broker, problem },
                    None => CallError::Unavailable {
                        tries,
                        waited: backoff.elapsed(),
                        last,
                    },
                });
            }
        }
    }

    /// Stores the failure's message in `last`, which is reported to the caller if all attempts
    /// fail.
    ///
    /// A failure to connect to a discovered address does not overwrite an earlier message. If the
    /// client reaches the cluster through a tunnel, all discovered addresses are unreachable, and
    /// their connection errors would hide the real cause.
    fn note_failure(&self, last: &mut String, broker: &str, failure: &Failure) {
        let is_noise = matches!(failure.verdict, Verdict::Unreached)
            && self.with_cluster(|cluster| cluster.is_learned(broker));
        if last.is_empty() || !is_noise {
            last.clone_from(&failure.what);
        }
    }

    async fn attempt(
        &self,
        broker: &str,
        request: &Request,
        request_id: &str,
    ) -> Result<Answer, Failure> {
        let within = request.patience.unwrap_or(self.config.answer_timeout);
        let response = self.exchange(broker, request, request_id, within).await?;
        let status = response.status();
        let headers = response.headers().clone();
        let Some(body) = read_body(response)
            .await
            .map_err(|error| self.disconnected(broker, &error))?
        else {
            let what = format!("{broker}: the response is larger than {ANSWER_BYTES_MAX} bytes");
            return Err(Failure {
                verdict: Verdict::Unknown,
                what,
            });
        };
        if status.is_success() {
            return Ok(Answer {
                broker: broker.to_owned(),
                headers,
                body,
                retries: 0,
                unknown_tries: 0,
            });
        }
        Err(self.rejected(broker, status, problem_of(status, &headers, &body)))
    }

    /// Classifies an error response. If the response names the partition's leader, the next attempt
    /// is directed to that broker.
    fn rejected(&self, broker: &str, status: StatusCode, mut problem: Problem) -> Failure {
        if problem.code() == ProblemCode::NotLeader
            && let Some(leader) = problem
                .leader_api_base
                .as_deref()
                .and_then(|base| self.named(base))
        {
            self.learn([&leader]);
            self.prefer(&leader);
        }
        if problem.code() == ProblemCode::Unauthenticated
            && let Some(reason) = self.config.credentials.withheld_from(broker)
        {
            problem.detail = Detail::Text(format!("{}; {reason}", problem.detail));
        }
        let what = format!(
            "{broker}: {} ({} {})",
            problem.detail,
            status.as_u16(),
            problem.code_name()
        );
        Failure {
            verdict: judge(status, problem),
            what,
        }
    }

    fn with_book<T>(&self, act: impl FnOnce(&mut BrokerBook) -> T) -> T {
        let mut book = self
            .book
            .lock()
            .expect("no code panics while it holds the book");
        self.with_cluster(|cluster| {
            if self.reach != Reach::One && book.version != cluster.version() {
                book.version = cluster.version();
                book.brokers.replace(cluster.urls());
            }
        });
        act(&mut book.brokers)
    }

    fn with_cluster<T>(&self, act: impl FnOnce(&mut Cluster) -> T) -> T {
        act(&mut self
            .cluster
            .lock()
            .expect("no code panics while it holds the cluster"))
    }
}
