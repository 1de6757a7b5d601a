//! The Amazon SQS API, in its JSON protocol. Clients post to any path, and name the action in the
//! header `X-Amz-Target`.

mod account;
mod attributes;
pub(super) mod background;
mod batch;
mod fault;
mod message;
mod mover;
mod moves;
mod policies;
mod queues;
mod receipts;
mod receive;
mod send;
mod signature;

use super::quotas;
use super::serve::call::header_text;
use super::serve::{App, Call, Whole};
use crate::auth::Denied;
use crate::service::context::Context;
use crate::service::error::ServiceError;
use crate::service::queue::sqs::{self, Queue};
use account::Account;
use axum::extract::Request;
use axum::response::{IntoResponse, Response};
use fault::{Fault, Kind, Outcome};
use http::{HeaderMap, Method, header};
use pubsub_core::record::exceeds_json_elements;
use serde::Serialize;
use serde::de::DeserializeOwned;
use signature::Signature;
use std::ops::RangeInclusive;

const TARGET_HEADER: &str = "x-amz-target";
const TARGET_PREFIX: &str = "AmazonSQS.";
const MEDIA_TYPE: &str = "application/x-amz-json-1.0";
/// No request within the limits of SQS has a fifth as many.
const ELEMENTS_MAX: usize = 10_000;

/// The targets of the served actions. They name the requests in metrics.
const TARGETS: [&str; 21] = [
    "AmazonSQS.SendMessage",
    "AmazonSQS.SendMessageBatch",
    "AmazonSQS.ReceiveMessage",
    "AmazonSQS.DeleteMessage",
    "AmazonSQS.DeleteMessageBatch",
    "AmazonSQS.ChangeMessageVisibility",
    "AmazonSQS.ChangeMessageVisibilityBatch",
    "AmazonSQS.CreateQueue",
    "AmazonSQS.DeleteQueue",
    "AmazonSQS.PurgeQueue",
    "AmazonSQS.GetQueueUrl",
    "AmazonSQS.ListQueues",
    "AmazonSQS.ListDeadLetterSourceQueues",
    "AmazonSQS.GetQueueAttributes",
    "AmazonSQS.SetQueueAttributes",
    "AmazonSQS.ListQueueTags",
    "AmazonSQS.TagQueue",
    "AmazonSQS.UntagQueue",
    "AmazonSQS.StartMessageMoveTask",
    "AmazonSQS.CancelMessageMoveTask",
    "AmazonSQS.ListMessageMoveTasks",
];

/// If a request is for SQS, returns its name in metrics.
pub(super) fn route_of(headers: &HeaderMap) -> Option<&'static str> {
    let target = header_text(headers, TARGET_HEADER);
    let is_for_sqs = target.starts_with(TARGET_PREFIX)
        || header_text(headers, header::AUTHORIZATION).contains("/sqs/aws4_request");
    let known = TARGETS.into_iter().find(|known| *known == target);
    is_for_sqs.then(|| known.unwrap_or("AmazonSQS.Other"))
}

/// Serves a request. `cx` has no principal yet.
pub(super) async fn serve(app: &App, is_enabled: bool, request: Request, cx: Context) -> Response {
    let target = header_text(request.headers(), TARGET_HEADER);
    let Some(action) = target.strip_prefix(TARGET_PREFIX).map(str::to_owned) else {
        return fault::query_protocol();
    };

    let outcome = async {
        admit(is_enabled, &request)?;
        let call = SqsCall {
            app,
            whole: authenticate(app, request, cx).await?,
        };
        call.run(&action).await
    };
    outcome.await.into_response()
}

fn admit(is_enabled: bool, request: &Request) -> Outcome<()> {
    if !is_enabled {
        let message = "the SQS API is off: start the brokers with PUBSUB_SQS=true, `pubsub local \
            --sqs` or the chart value sqs.enabled";
        return Err(Kind::UnsupportedOperation.because(message));
    }
    if request.method() != Method::POST {
        return Err(Kind::InvalidAction.because("use the method POST"));
    }
    // These requests bypass the protection against cross-site requests.
    if request.headers().contains_key(header::ORIGIN) {
        return Err(Kind::AccessDenied.because("web pages cannot use the SQS API"));
    }
    Ok(())
}

/// Reads the body, and returns the request with its principal.
async fn authenticate(app: &App, request: Request, mut cx: Context) -> Outcome<Whole> {
    let access = app.access();
    let via = cx.via;
    let refuse = |cx: &mut Context, fault: Fault| {
        cx.principal = access.who_signed(Err(Denied::Unknown(fault.message.clone())), via);
        // That check logs the refusal, and passes if the brokers only warn.
        cx.is_authenticated().map_err(|_| fault)
    };

    // The body of an unknown client is not read.
    let signature = match access.is_off() {
        true => Err(Kind::MissingAuthenticationToken.because("")),
        false => Signature::of(access, &request),
    };
    if let Err(fault) = &signature {
        refuse(&mut cx, fault.clone())?;
    }
    let mut whole = Call::with_context(request, cx, &app.memory).body().await?;

    if let Ok(signature) = signature {
        match signature.verify(&whole.body) {
            Ok(key) => whole.cx.principal = access.who_signed(Ok(key), via),
            Err(fault) => refuse(&mut whole.cx, fault)?,
        }
    }
    whole.cx.is_authenticated()?;

    quotas::screen(app, &whole.cx, None, || None).map_err(|it| it.into_error(&whole.cx))?;
    whole.reserve_decoded(&app.memory)?;
    Ok(whole)
}

/// An authenticated request.
struct SqsCall<'a> {
    app: &'a App,
    whole: Whole,
}

impl SqsCall<'_> {
    /// The rare actions are boxed, so that they do not enlarge the future of every request.
    async fn run(&self, action: &str) -> Outcome<Response> {
        match action {
            "SendMessage" => self.send(self.input()?).await,
            "SendMessageBatch" => self.send_batch(self.input()?).await,
            "ReceiveMessage" => self.receive(self.input()?).await,
            "DeleteMessage" => self.delete(self.input()?).await,
            "DeleteMessageBatch" => self.delete_batch(self.input()?).await,
            "ChangeMessageVisibility" => self.change_visibility(self.input()?).await,
            "ChangeMessageVisibilityBatch" => self.change_visibility_batch(self.input()?).await,
            _ => Box::pin(self.run_on_queues(action)).await,
        }
    }

    fn cx(&self) -> &Context {
        &self.whole.cx
    }

    /// Parses the parameters. Unknown ones are ignored as in SQS, because some clients send them.
    fn input<T: DeserializeOwned>(&self) -> Outcome<T> {
        let body: &[u8] = match &self.whole.body[..] {
            [] => b"{}",
            body => body,
        };
        check_elements(body)?;
        if let Ok(input) = serde_json::from_slice(body) {
            return Ok(input);
        }

        // Tracking the path of a field allocates, so only an invalid body pays for it.
        let mut text = serde_json::Deserializer::from_slice(body);
        serde_path_to_error::deserialize(&mut text)
            .map_err(|error| Kind::InvalidParameterValue.because(error.to_string()))
    }

    /// Returns the queue that a URL names.
    async fn queue(&self, url: &Option<String>) -> Outcome<(Account, Queue)> {
        let (account, topic) = self.topic_at(required("QueueUrl", url)?)?;
        Ok((account, sqs::find(self.app, self.cx(), &topic).await?))
    }
}

/// Refuses JSON that would take too much memory to decode.
fn check_elements(text: &[u8]) -> Outcome<()> {
    if exceeds_json_elements(text, ELEMENTS_MAX) {
        let message = format!("the request has more than {ELEMENTS_MAX} elements and names");
        return Err(Kind::InvalidParameterValue.because(message));
    }
    Ok(())
}

fn respond(output: &impl Serialize) -> Outcome<Response> {
    let body = serde_json::to_vec(output).expect("plain data");
    Ok(([(header::CONTENT_TYPE, MEDIA_TYPE)], body).into_response())
}

fn respond_empty() -> Outcome<Response> {
    respond(&serde_json::Map::new())
}

fn required<'a, T>(name: &str, parameter: &'a Option<T>) -> Outcome<&'a T> {
    let missing =
        || Kind::MissingParameter.because(format!("the request needs the parameter {name}"));
    parameter.as_ref().ok_or_else(missing)
}

/// Checks the range of a numeric parameter.
fn within(name: &str, number: Option<i64>, valid: RangeInclusive<u32>) -> Outcome<Option<u32>> {
    let check = |number: i64| {
        let fitting = u32::try_from(number).ok().filter(|it| valid.contains(it));
        fitting.ok_or_else(|| {
            let (least, most) = (valid.start(), valid.end());
            Kind::InvalidParameterValue.because(format!(
                "{name} is {number}, but must be from {least} to {most}"
            ))
        })
    };
    number.map(check).transpose()
}

fn milliseconds(seconds: u32) -> u64 {
    u64::from(seconds) * 1_000
}

impl From<Denied> for Fault {
    fn from(denied: Denied) -> Self {
        ServiceError::from(denied).into()
    }
}
