//! Creates many topics at once, with as few changes of the cluster metadata as possible.

use super::create::created;
use super::{Admin, answer};
use crate::http::serve::json::{AtMost, check_elements, read_value};
use crate::http::serve::{App, Whole};
use crate::service::admin::{change_all, check_creation, creation};
use crate::service::error::{ServiceError, ServiceResult, refusal};
use axum::extract::State;
use axum::response::Response;
use pubsub_core::control::Refusal;
use pubsub_core::limits::{BATCH_PARTITIONS_MAX, JSON_ELEMENTS_MAX, TOPICS_BATCH_MAX};
use pubsub_core::wire::admin::{TopicCreation, TopicCreations, TopicResult, TopicsCreated};
use pubsub_core::wire::error::Problem;
use serde::Deserialize;
use serde_json::value::RawValue;

/// The topics are decoded one at a time, and keep their schemas as text.
const BATCH_ELEMENTS_MAX: usize = 5 * JSON_ELEMENTS_MAX;

/// One of the topics to create. `given` is the topic's name as the client sent it. `wanted` is the
/// parsed creation request for that topic, or the error if the request is invalid.
struct Item {
    given: String,
    wanted: ServiceResult<TopicCreation>,
}

/// The request body with its items still unparsed, so that one invalid item does not fail the
/// others.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Items {
    topics: AtMost<Box<RawValue>, TOPICS_BATCH_MAX>,
}

/// Creates several topics. Valid ones are committed together, and each invalid one is rejected individually.
#[utoipa::path(
    post, path = "/admin/topics:batch", tag = "admin", request_body = TopicCreations,
    params(
        ("take_ownership" = Option<bool>, Query, description = "Same as for `POST /admin/topics`"),
    ),
    responses(
        (status = 200, description = "One result per topic, in request order; check the status of each", body = TopicsCreated),
        (status = 422, description = "VALIDATION_FAILED: the whole request is invalid", body = Problem),
        (status = 503, description = "UNAVAILABLE: nothing was changed", body = Problem),
    )
)]
pub(crate) async fn create_many(State(app): State<App>, whole: Whole) -> ServiceResult<Response> {
    let (
        Admin {
            app,
            whole,
            deadline,
            ..
        },
        take,
    ) = Admin::with(app, whole, |query| query.flag("take_ownership"))?;
    let items = items(whole.json_up_to(BATCH_ELEMENTS_MAX)?)?.into_iter();
    let change = |request| creation(request, None, take, "body");
    let items: Vec<_> = items
        .map(|item| (item.given, item.wanted.and_then(change)))
        .collect();
    let changes: Vec<_> = items
        .iter()
        .filter_map(|(_, change)| change.as_ref().ok().cloned())
        .collect();
    let mut applied = change_all(&app, &whole.cx, &changes, deadline)
        .await?
        .into_iter();
    let image = app.image().await?;
    let results = items.into_iter().map(|(topic, change)| {
        let applied = change.and_then(|_| {
            applied
                .next()
                .unwrap_or_else(|| Err(refusal(&Refusal::Unknown)))
        });
        match applied.and_then(|applied| created(&app, &image, &topic, applied)) {
            Ok(done) => TopicResult {
                topic,
                status: 200,
                done: Some(done),
                problem: None,
            },
            Err(error) => TopicResult {
                topic,
                status: error.0.status,
                done: None,
                problem: Some(*error.0),
            },
        }
    });
    Ok(answer(
        image.at,
        TopicsCreated {
            results: results.collect(),
        },
    ))
}

fn items(body: Items) -> ServiceResult<Vec<Item>> {
    let AtMost(topics) = body.topics;
    if topics.is_empty() {
        let msg = format!("specify 1 to {TOPICS_BATCH_MAX} topics");
        return Err(ServiceError::field("value_error", &["body", "topics"], msg));
    }
    let items: Vec<_> = (0..)
        .zip(topics)
        .map(|(index, text)| item(index, text.get()))
        .collect();
    let partitions = |item: &Item| {
        item.wanted
            .as_ref()
            .map_or(0, |wanted| wanted.partitions.unwrap_or(1))
    };
    let partitions: u64 = items.iter().map(|item| u64::from(partitions(item))).sum();
    if partitions > BATCH_PARTITIONS_MAX {
        let msg = format!(
            "one request can create at most {BATCH_PARTITIONS_MAX} partitions, and this one has {partitions}"
        );
        return Err(ServiceError::field("value_error", &["body", "topics"], msg));
    }
    Ok(items)
}

fn item(index: u32, text: &str) -> Item {
    #[derive(Default, Deserialize)]
    struct Named {
        name: String,
    }
    let Named { name: given } = serde_json::from_str(text).unwrap_or_default();
    let place = ["body", "topics", &index.to_string()];
    let read = || {
        check_elements(text.as_bytes(), JSON_ELEMENTS_MAX, &place)?;
        let request = read_value(&mut serde_json::Deserializer::from_str(text), &place)?;
        check_creation(&request)?;
        Ok(request)
    };
    Item {
        given,
        wanted: read(),
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use serde_json::json;

    #[test]
    fn one_wrong_topic_does_not_spoil_the_others() {
        let topics = vec![
            json!({"name": "a"}),
            json!({"name": 7}),
            json!({"name": "b", "rf": 99}),
            json!({}),
        ];
        let body = json!({"topics": topics}).to_string();
        let items = items(serde_json::from_str(&body).unwrap()).unwrap();
        let good: Vec<_> = items.iter().map(|item| item.wanted.is_ok()).collect();
        assert_eq!(good, [true, false, false, false]);
        assert_eq!(items[2].given, "b");
    }

    #[test]
    fn a_batch_is_bounded_in_topics_and_in_partitions() {
        let named = |count: usize, partitions: u32| {
            let topic = |n: usize| json!({"name": format!("t{n}"), "partitions": partitions});
            let text = json!({"topics": (0..count).map(topic).collect::<Vec<_>>()}).to_string();
            serde_json::from_str(&text).is_ok_and(|body| items(body).is_ok())
        };
        assert!(named(TOPICS_BATCH_MAX, 1) && named(10, 1_000));
        assert!(!named(TOPICS_BATCH_MAX + 1, 1) && !named(0, 1) && !named(11, 1_000));
    }
}
