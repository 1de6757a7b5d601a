//! `pubsub work --post`: sends one HTTP request per record.
//!
//! The URL may contain credentials in its user, path or query, so messages show only its origin.
//! They never show the extra headers.

mod event;
mod extra_headers;
mod outage;
mod response;
mod secret;
mod signature;

use super::outcome::{Attempted, Details};
use clap::Args;
use event::Event;
use outage::{OutageDetector, PAUSE_MIN, Position};
use pubsub_client::certificate::with_advice;
use pubsub_client::work::TakenRecord;
use reqwest::header::{HeaderMap, RETRY_AFTER};
use reqwest::{Certificate, Client, Response, Url};
use response::Class;
use signature::Secrets;
use std::cell::RefCell;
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
/// The longest pause that an overloaded endpoint can request with a `Retry-After` header. The pause
/// also delays all other records.
const REQUESTED_PAUSE_MAX: Duration = Duration::from_secs(60);

/// The options of `pubsub work` for HTTP endpoints.
#[derive(Debug, Args)]
pub(super) struct PostArgs {
    /// Send each record to this URL in a POST request, instead of running a command
    #[arg(long, value_name = "URL", conflicts_with = "exec")]
    post: Option<String>,
    /// Add this header to each request; can be repeated. For secrets, use --post-header-file
    #[arg(
        long,
        value_name = "NAME:VALUE",
        requires = "post",
        conflicts_with = "exec"
    )]
    post_header: Vec<String>,
    /// Add the headers in this file to each request, one NAME:VALUE per line [default: the headers in the environment
    /// variable PUBSUB_POST_HEADERS, if it is set]
    #[arg(long, value_name = "FILE", requires = "post", conflicts_with = "exec")]
    post_header_file: Option<PathBuf>,
    /// Use a record's content-type header, if it has one, as the content type of its request
    #[arg(long, requires = "post", conflicts_with = "exec")]
    post_record_content_type: bool,
    /// After a 429 or 503 response with Retry-After, redeliver the record at that time without counting an attempt
    #[arg(long, requires = "post", conflicts_with = "exec")]
    post_snooze: bool,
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
    extra_headers: HeaderMap,
    passes_content_type: bool,
    snoozes: bool,
    time_limit: Duration,
    outage: RefCell<OutageDetector>,
}

impl Endpoint {
    /// Returns the endpoint that the options specify, if any. Nothing is sent yet.
    ///
    /// # Errors
    /// Returns a message if the URL, a header, a secret or a certificate is invalid.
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
        let extra_headers =
            extra_headers::load(&args.post_header, args.post_header_file.as_deref())?;
        let http = http_client(&url, args.post_ca_file.as_deref(), time_limit)?;
        Ok(Some(Self {
            url,
            http,
            secrets,
            extra_headers,
            passes_content_type: args.post_record_content_type,
            snoozes: args.post_snooze,
            time_limit,
            outage: RefCell::default(),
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
    ) -> (Attempted, Details) {
        let Event {
            delivery_id,
            mut headers,
            body,
        } = match Event::new(topic, group, taken, self.passes_content_type) {
            Ok(event) => event,
            Err(reason) => return (Attempted::FailedPermanently(reason), Details::default()),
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
        // These replace headers of the same name, so a record cannot override or add to them.
        request = request.headers(self.extra_headers.clone());

        let record = (taken.record.partition, taken.record.offset);
        match request.body(body).send().await {
            Ok(response) => self.responded(record, response).await,
            Err(error) => self.failed(record, error),
        }
    }

    async fn responded(&self, record: Position, response: Response) -> (Attempted, Details) {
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
        // Error pages may quote the request's headers, and any extra header may be a credential.
        let excerpt = if self.extra_headers.is_empty() {
            response::excerpt(&body, &self.url)
        } else {
            String::new()
        };

        let class = Class::of(status.as_u16());
        if self.snoozes
            && class == Class::Overloaded
            && let Some(delay) = retry_after
        {
            // `Retry-After` delays only the record. No attempt limit ends its snoozes, so pausing
            // that long each time would starve the other records forever.
            let details = Details {
                pause: self.pause_after(record, class, None),
                ..Details::default()
            };
            return (Attempted::Snoozed(delay), details);
        }

        let outcome = match class {
            Class::Accepted => Attempted::Done,
            Class::Rejected => Attempted::FailedPermanently(reason),
            Class::RecordFailed | Class::Ambiguous | Class::Overloaded => Attempted::Failed(reason),
        };
        let details = Details {
            excerpt,
            retry_after,
            pause: self.pause_after(record, class, retry_after),
        };
        (outcome, details)
    }

    /// Records a response, and returns how long to pause before the next request.
    fn pause_after(
        &self,
        record: Position,
        class: Class,
        retry_after: Option<Duration>,
    ) -> Duration {
        let mut outage = self.outage.borrow_mut();
        match class {
            Class::Accepted | Class::Rejected | Class::RecordFailed => {
                outage.reset();
                Duration::ZERO
            }
            Class::Ambiguous => jittered(outage.request_failed(record, Instant::now())),
            Class::Overloaded => {
                let pause = outage.request_failed(record, Instant::now()).max(PAUSE_MIN);
                let requested = retry_after.unwrap_or_default().min(REQUESTED_PAUSE_MAX);
                jittered(pause).max(requested)
            }
        }
    }

    fn failed(&self, record: Position, error: reqwest::Error) -> (Attempted, Details) {
        let mut outage = self.outage.borrow_mut();
        let pause = if error.is_connect() {
            outage.endpoint_failed(Instant::now())
        } else {
            outage.request_failed(record, Instant::now())
        };

        let details = Details {
            pause: jittered(pause),
            ..Details::default()
        };
        (self.outcome_of(error), details)
    }

    fn outcome_of(&self, error: reqwest::Error) -> Attempted {
        let error = error.without_url();
        let mut cause: &dyn std::error::Error = &error;
        while let Some(source) = cause.source() {
            cause = source;
        }
        if error.is_connect() {
            let message = format!("can't connect to {}: {cause}", self.origin());
            Attempted::Unreachable(with_advice(message, &error))
        } else if error.is_timeout() {
            Attempted::Failed(format!(
                "no response within the time limit of {} s",
                self.time_limit.as_secs_f64()
            ))
        } else {
            Attempted::Failed(format!("the request failed: {cause}"))
        }
    }
}

fn jittered(pause: Duration) -> Duration {
    pause.mul_f64(rand::random_range(0.5..=1.0))
}

fn http_client(url: &Url, ca_file: Option<&Path>, time_limit: Duration) -> Result<Client, String> {
    pubsub_client::crypto::install();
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
    let pem = pubsub_client::text::read_file(file)
        .map_err(|error| format!("can't read {}: {error}", file.display()))?;
    let found = Certificate::from_pem_bundle(pem.as_bytes())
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
