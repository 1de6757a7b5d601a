//! `pubsub work --post`: sends one HTTP request per record.
//!
//! The URL may contain credentials in its user, path or query, so messages show only its origin.

mod event;
mod response;
mod signature;

use super::outcome::{Details, Outcome};
use clap::Args;
use event::Event;
use pubsub_client::work::TakenRecord;
use reqwest::header::RETRY_AFTER;
use reqwest::{Certificate, Client, Response, Url};
use response::Class;
use signature::Secrets;
use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

/// The default time limit of a request.
pub(super) const TIME_LIMIT: Duration = Duration::from_secs(30);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an idle connection is kept for reuse. This is shorter than the keep-alive timeouts of
/// common servers, so that the server does not close a connection just as a request is sent on it.
/// Such a request would fail, and would use up one of the record's delivery attempts.
const IDLE_TIMEOUT: Duration = Duration::from_secs(1);
/// The time and size limits for reading a response body. The status alone decides the outcome. The
/// body is read only to include it in the failure reason, and so that the connection can be reused.
const BODY_TIMEOUT: Duration = Duration::from_secs(1);
const BODY_BYTES_MAX: usize = 64 << 10;
/// The lower and upper bounds of the pause between requests while the endpoint is failing. Within
/// these bounds, the pause grows with the time since the endpoint began to fail.
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);
/// The longest pause that a failing endpoint can request with a `Retry-After` header. The pause
/// also delays all other records.
const REQUESTED_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The options of `pubsub work` for HTTP endpoints.
#[derive(Debug, Args)]
pub(super) struct PostArgs {
    /// Send each record to this URL in a POST request, instead of running a command
    #[arg(long, value_name = "URL", conflicts_with = "exec")]
    post: Option<String>,
    /// Sign requests with the Standard Webhooks secrets in this file, one per line [default: the secrets in the environment
    /// variable PUBSUB_WEBHOOK_SECRET, if it is set]
    #[arg(long, value_name = "FILE", requires = "post", conflicts_with = "exec")]
    webhook_secret_file: Option<PathBuf>,
    /// CA certificates (PEM) for verifying an https:// endpoint [default: the system's]
    #[arg(long, value_name = "FILE", requires = "post", conflicts_with = "exec")]
    post_ca_file: Option<PathBuf>,
}

/// The HTTP endpoint that records are sent to. It has its own HTTP client, so that the token for
/// the brokers is never sent to the endpoint.
pub(super) struct Endpoint {
    url: Url,
    http: Client,
    secrets: Option<Secrets>,
    time_limit: Duration,
    /// When the endpoint began to fail, if it is currently failing. Only failures of the whole
    /// endpoint count, not those that are specific to one record.
    failing_since: Cell<Option<Instant>>,
}

impl Endpoint {
    /// Returns the endpoint that the options specify, if any. Nothing is sent yet.
    ///
    /// # Errors
    /// Returns a message if the URL, a secret or a certificate is invalid.
    pub(super) fn new(args: &PostArgs, time_limit: Duration) -> Result<Option<Self>, String> {
        let Some(url) = &args.post else {
            return Ok(None);
        };
        let invalid = "--post needs a URL that starts with http:// or https://";
        let url = Url::parse(url).map_err(|error| format!("{invalid}: {error}"))?;
        if !matches!(url.scheme(), "http" | "https") {
            return Err(invalid.to_owned());
        }
        let secrets = Secrets::load(args.webhook_secret_file.as_deref())?;
        let http = http_client(&url, args.post_ca_file.as_deref(), time_limit)?;
        Ok(Some(Self {
            url,
            http,
            secrets,
            time_limit,
            failing_since: Cell::new(None),
        }))
    }

    /// Returns the scheme, host and port of the endpoint's URL.
    pub(super) fn origin(&self) -> String {
        self.url.origin().ascii_serialization()
    }

    /// Sends a record.
    ///
    /// # Cancel safety
    /// Dropping the future abandons the request, which the endpoint may still process.
    pub(super) async fn post(
        &self,
        topic: &str,
        group: &str,
        taken: &TakenRecord,
    ) -> (Outcome, Details) {
        let Event {
            delivery_id,
            mut headers,
            body,
        } = match Event::new(topic, group, taken) {
            Ok(event) => event,
            Err(reason) => return (Outcome::FailedPermanently(reason), Details::default()),
        };
        if let Some(secrets) = &self.secrets {
            headers.extend(secrets.sign(&delivery_id, jiff::Timestamp::now().as_second(), &body));
        }
        let mut request = self.http.post(self.url.clone());
        // Set `Content-Length` explicitly. It would otherwise be omitted for an empty body, and
        // some servers reject such requests.
        request = request.header("content-length", body.len());
        for (name, value) in headers {
            request = request.header(name, value);
        }
        match request.body(body).send().await {
            Ok(response) => self.responded(response).await,
            Err(error) => (
                self.failed(error),
                Details {
                    pause: self.pause_after_failure(),
                    ..Details::default()
                },
            ),
        }
    }

    async fn responded(&self, response: Response) -> (Outcome, Details) {
        let status = response.status();
        let reason = format!(
            "HTTP {} {}",
            status.as_u16(),
            status.canonical_reason().unwrap_or_default()
        );
        let reason = reason.trim_end().to_owned();
        let retry_after = response
            .headers()
            .get(RETRY_AFTER)
            .and_then(|value| value.to_str().ok());
        let retry_after =
            retry_after.and_then(|text| response::retry_after(text, SystemTime::now()));
        let body = start_of_body(response).await;
        let mut details = Details {
            excerpt: response::excerpt(&body, &self.url),
            retry_after,
            ..Details::default()
        };
        let outcome = match Class::of(status.as_u16()) {
            Class::Accepted => Outcome::Done,
            Class::Rejected => Outcome::FailedPermanently(reason),
            Class::RecordFailed => Outcome::Failed(reason),
            Class::EndpointFailed => {
                let requested = retry_after.unwrap_or_default().min(REQUESTED_PAUSE_MAX);
                details.pause = self.pause_after_failure().max(requested);
                return (Outcome::Failed(reason), details);
            }
        };
        self.failing_since.set(None);
        (outcome, details)
    }

    fn failed(&self, error: reqwest::Error) -> Outcome {
        let error = error.without_url();
        let mut cause: &dyn std::error::Error = &error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        if error.is_connect() {
            Outcome::Unreachable(format!("can't connect to {}: {cause}", self.origin()))
        } else if error.is_timeout() {
            Outcome::Failed(format!(
                "no response within the time limit of {} s",
                self.time_limit.as_secs_f64()
            ))
        } else {
            Outcome::Failed(format!("the request failed: {cause}"))
        }
    }

    /// Records a failure of the endpoint, and returns how long to pause before the next request.
    /// The pause grows with the time since the endpoint began to fail, not with the number of
    /// failed requests. It therefore does not depend on how many requests run concurrently
    /// (`--workers`).
    fn pause_after_failure(&self) -> Duration {
        let since = self.failing_since.get().unwrap_or_else(Instant::now);
        self.failing_since.set(Some(since));
        let ceiling = since.elapsed().clamp(PAUSE_MIN, PAUSE_MAX);
        rand::random_range(ceiling / 2..=ceiling)
    }
}

fn http_client(url: &Url, ca_file: Option<&Path>, time_limit: Duration) -> Result<Client, String> {
    // Ignore the error, which only means that a TLS crypto provider is already installed.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let builder = match ca_file {
        Some(file) => Client::builder().tls_certs_only(certificates(file)?),
        None if url.scheme() == "https" => Client::builder(),
        // For an `http://` URL, load no certificates, so that the client can also be built on a
        // system without a certificate store.
        None => Client::builder().tls_certs_only(Vec::new()),
    };
    builder
        .no_proxy()
        .redirect(reqwest::redirect::Policy::none())
        // The connect timeout must expire before the request's overall time limit. A failure to
        // connect does not use up one of the record's delivery attempts, but exceeding the time
        // limit does.
        .connect_timeout(CONNECT_TIMEOUT.min(time_limit / 2))
        .timeout(time_limit)
        .pool_idle_timeout(IDLE_TIMEOUT)
        .user_agent(concat!("pubsub/", env!("CARGO_PKG_VERSION")))
        .build()
        .map_err(|error| {
            format!(
                "can't set up the HTTP client: {:#}",
                anyhow::Error::from(error)
            )
        })
}

fn certificates(file: &Path) -> Result<Vec<Certificate>, String> {
    let pem =
        std::fs::read(file).map_err(|error| format!("can't read {}: {error}", file.display()))?;
    let found = Certificate::from_pem_bundle(&pem)
        .ok()
        .filter(|found| !found.is_empty());
    found.ok_or_else(|| format!("{} contains no valid PEM certificates", file.display()))
}

async fn start_of_body(mut response: Response) -> Vec<u8> {
    let mut body = Vec::new();
    let read = async {
        while body.len() < BODY_BYTES_MAX
            && let Ok(Some(chunk)) = response.chunk().await
        {
            body.extend_from_slice(&chunk);
        }
    };
    // Ignore a timeout, and return the part of the body that has arrived by then.
    let _ = tokio::time::timeout(BODY_TIMEOUT, read).await;
    body
}
