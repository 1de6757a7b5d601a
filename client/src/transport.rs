//! One request to whichever broker answers: rotation, retries, time limits, request ids, and outcomes told apart.
//!
//! The order of things: a try goes to the broker that answered last. Brokers that can't be reached or can't serve now
//! are passed over at once; only after each was tried is there a wait ([`crate::retry`]). A try whose outcome is not
//! known (the connection broke after the request was sent, or a broker says so) is repeated only if the request is
//! [`Effect::Repeatable`].
//!
//! Addresses that brokers report are used only while they lead to the same cluster as the addresses that the user gave.

mod answer;
mod cluster;
mod connections;
mod identify;
mod notice;
mod open;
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
use pubsub_core::wire::error::{Detail, ErrorCode, Problem};
use reqwest::header::HeaderMap;
use reqwest::{Method, StatusCode};
use serde::de::DeserializeOwned;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::time::Instant;
use verdict::{Failure, Verdict, judge};

/// How a client reaches its brokers.
#[derive(Clone, Debug)]
pub struct TransportConfig {
    /// Longest wait for a TCP (and TLS) connection.
    pub connect_timeout: Duration,
    /// Longest wait for one answer that is no long-poll, from the first byte sent to the last one received.
    pub answer_timeout: Duration,
    /// Between tries.
    pub retry: RetryPolicy,
    /// Certificates (PEM) of the authorities that `https://` brokers are checked against; none: those of the system.
    pub ca_pem: Vec<Vec<u8>>,
    /// What brokers are shown to let the client in; by default what the environment has.
    pub credentials: Credentials,
    /// Whether nothing is sent in clear text to brokers that are known by the cluster's secret.
    pub encrypted_only: bool,
    /// Told within a second when a request has to wait because no broker answers, and when one does again. For people: a
    /// program sees it in the outcome.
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

/// What a broker answered to a request that it accepted.
#[derive(Clone, Debug)]
pub struct Answer {
    /// Address of the broker that was asked.
    pub broker: String,
    /// Headers of the answer.
    pub headers: HeaderMap,
    /// Body of the answer.
    pub body: Bytes,
    /// How many tries failed before this one.
    pub retries: u32,
    /// How many of them may have been carried out all the same.
    pub unknown_tries: u32,
}

/// The standard name of [`Answer`].
pub type Response = Answer;

impl Answer {
    /// Reads the body as JSON.
    ///
    /// # Errors
    /// [`CallError::Malformed`].
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, CallError> {
        serde_json::from_slice(&self.body).map_err(|source| CallError::Malformed {
            broker: self.broker.clone(),
            reason: source.to_string(),
        })
    }

    /// Returns a header's text, if it is there.
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }
}

/// Why a request got no answer that the caller asked for.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CallError {
    /// A broker said no, and asking again would not help. Nothing was done.
    #[error("{} ({})", problem.detail, problem.code_name())]
    Refused {
        /// Address of the broker.
        broker: String,
        /// Its reasons.
        problem: Box<Problem>,
    },
    /// No broker took the request before the deadline. Nothing was done.
    #[error("no broker accepted the request in {tries} attempts within {:.1} s; last error: {last}", waited.as_secs_f64())]
    Unavailable {
        /// How many tries were made.
        tries: u32,
        /// For how long.
        waited: Duration,
        /// What went wrong in the last one.
        last: String,
    },
    /// The request may or may not have been carried out.
    #[error("the outcome of the request is unknown: {last} (request id {request_id})")]
    Unknown {
        /// What went wrong.
        last: String,
        /// Under which brokers' logs name it.
        request_id: String,
    },
    /// A broker's answer is not what this client understands; the request was carried out.
    #[error("the response from {broker} is malformed: {reason}")]
    Malformed {
        /// Address of the broker.
        broker: String,
        /// What is wrong with it.
        reason: String,
    },
}

impl CallError {
    /// Returns the problem if a broker refused.
    pub fn problem(&self) -> Option<&Problem> {
        match self {
            Self::Refused { problem, .. } => Some(problem),
            Self::Unavailable { .. } | Self::Unknown { .. } | Self::Malformed { .. } => None,
        }
    }

    /// Returns why, if a broker refused.
    pub fn code(&self) -> Option<ErrorCode> {
        self.problem().map(|problem| problem.code)
    }
}

/// Why a client could not be made.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// See [`InvalidBroker`].
    #[error(transparent)]
    Broker(#[from] InvalidBroker),
    /// A certificate of an authority can't be read, or the HTTP client can't be set up.
    #[error("can't set up the HTTP client")]
    Http(#[source] reqwest::Error),
}

/// Sends requests to a set of brokers. Cloning is cheap, and clones share what they learn.
#[derive(Clone, Debug)]
pub struct Transport {
    connections: Connections,
    /// Encrypted addresses were given, so those that brokers name are asked so, too.
    secured: bool,
    book: Arc<Mutex<Book>>,
    cluster: Arc<Mutex<Cluster>>,
    reach: Reach,
    warning_handler: Arc<OnceLock<fn(&str)>>,
    config: Arc<TransportConfig>,
    ids: Arc<RequestIds>,
    told: Arc<Told>,
}

/// The brokers of one transport, as of a version of the cluster's list.
#[derive(Clone, Debug)]
struct Book {
    brokers: BrokerBook,
    version: u64,
}

/// Which brokers a transport uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reach {
    One,
    /// The given ones, and those that were learned so far.
    Known,
    /// The same, and it keeps that list current.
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
    /// Makes a transport to the brokers at `urls`; nothing is sent yet.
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
        })
    }

    /// Returns a transport that shares connections and known addresses, picks a broker on its own, and discovers the others.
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

    /// Returns a transport that shares connections but asks only the broker at `url`.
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

    /// Returns the addresses known now, learned ones included.
    pub fn brokers(&self) -> Vec<String> {
        self.with_book(|book| book.urls())
    }

    /// Adds addresses that a broker reported, and skips invalid ones. They are used only if they lead to the same cluster.
    pub fn learn<S: AsRef<str>>(&self, urls: impl IntoIterator<Item = S>) {
        let urls: Vec<String> = urls
            .into_iter()
            .filter_map(|url| self.named(url.as_ref()))
            .collect();
        self.with_cluster(|cluster| cluster.learn(urls));
    }

    /// Returns how to ask a broker whose address another one named: a token that came encrypted must not go on in clear text.
    fn named(&self, url: &str) -> Option<String> {
        let url = base_url(url).ok()?;
        Some(if self.secured {
            url.replacen("http://", "https://", 1)
        } else {
            url
        })
    }

    /// Asks the broker at `url` first from now on, if it is known.
    pub fn prefer(&self, url: &str) {
        self.with_book(|book| book.prefer(url));
    }

    /// Asks another broker than the one at `url` next.
    pub fn avoid(&self, url: &str) {
        self.with_book(|book| book.failed(url, Instant::now()));
    }

    /// As [`Transport::avoid`], with a pause: there may be no other broker.
    ///
    /// # Cancel safety
    /// Dropping the future forfeits only the pause.
    pub(crate) async fn pass_over(&self, url: &str) {
        self.avoid(url);
        tokio::time::sleep(self.config.retry.first).await;
    }

    /// Sends a request and reads the answer's body as JSON.
    ///
    /// # Errors
    /// See [`CallError`].
    ///
    /// # Cancel safety
    /// As [`Transport::send`].
    pub async fn json<T: DeserializeOwned>(&self, request: Request) -> Result<T, CallError> {
        self.send(request).await?.json()
    }

    /// Sends a request to one broker after the other until one answers.
    ///
    /// # Errors
    /// See [`CallError`]: each variant says whether anything was done.
    ///
    /// # Cancel safety
    /// Dropping the future does not take back a request that was sent: whether it was carried out is then not known.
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
        let (mut tries, mut unknown_tries, mut round) = (0_u32, 0_u32, 0_usize);
        // What the last broker that was reached refuses to do, if another one might have done it.
        let mut refusal = None;
        let mut last = String::new();
        loop {
            let broker = self.with_book(|book| book.pick(Instant::now()).to_owned());
            progress.asks(&broker);
            let failure = match self.attempt(&broker, request, &request_id).await {
                Ok(answer) => {
                    self.with_book(|book| book.succeeded(&broker));
                    return Ok(Answer {
                        retries: tries,
                        unknown_tries,
                        ..answer
                    });
                }
                Err(failure) => failure,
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
                // What only reads has no outcome.
                Verdict::Unknown if request.method == Method::GET => {}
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
                    (at_least, refusal) = (asked, None);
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

    /// Keeps the failure to report. Behind a tunnel no learned address is reachable, and that must not hide the real cause.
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
        let (status, headers) = (response.status(), response.headers().clone());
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

    /// Returns what an error response means, and follows its hint to the leader.
    fn rejected(&self, broker: &str, status: StatusCode, mut problem: Problem) -> Failure {
        if problem.code == ErrorCode::NotLeader
            && let Some(leader) = problem
                .leader_api_base
                .as_deref()
                .and_then(|base| self.named(base))
        {
            self.learn([&leader]);
            self.prefer(&leader);
        }
        if problem.code == ErrorCode::Unauthenticated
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
