//! The route that creates a topic.

use super::{answer, deadline};
use crate::http::serve::json::read_value;
use crate::http::serve::query::Query;
use crate::http::serve::{App, Whole};
use crate::service::admin;
use crate::service::admin::describe::describe;
use crate::service::admin::{check_creation, creation};
use crate::service::error::{ServiceResult, invalid_name, topic_not_found};
use crate::service::groups::retention::retention_warnings;
use crate::service::publish::validation::schema_warning;
use axum::extract::State;
use axum::response::Response;
use pubsub_core::control::image::{Image, PartitionEntry};
use pubsub_core::ids::{BrokerId, GroupId, InvalidName, TopicId};
use pubsub_core::limits::{
    DEDUP_WINDOW_MS_MAX, LARGE_RECORD_BYTES_MAX, PARTITIONS_MAX, REPLICATION_FACTOR_MAX,
};
use pubsub_core::peer::Applied;
use pubsub_core::record::Compression;
use pubsub_core::wire::admin::{Partitioner, TopicCreated, TopicCreation};
use pubsub_core::wire::error::Problem;
use pubsub_core::wire::formats::{KeyFormat, Validation, ValueFormat};
use tokio::time::Instant;

/// Response to `POST /admin/topics`.
#[derive(serde::Serialize, utoipa::ToSchema)]
pub(crate) struct CreateTopicResponse {
    #[serde(flatten)]
    created: TopicCreated,
    /// Settings that may not do what the caller expects, such as a retention group that does not exist.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

/// Creates a topic. Repeating the request succeeds and changes nothing, unless the settings differ.
#[utoipa::path(
    post, path = "/admin/topics", tag = "admin",
    params(
        ("name" = Option<String>, Query, description = "The topic name; can also be set in the body"),
        ("partitions" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Number of partitions; default 1"),
        ("rf" = Option<u32>, Query, minimum = 1, maximum = 9, description = "Replication factor; default 3, or the number of brokers if fewer"),
        ("replication_factor" = Option<u32>, Query, minimum = 1, maximum = 9, description = "As `rf`"),
        ("owner_id" = Option<u32>, Query, minimum = 0, description = "Preferred leader of partition 0"),
        ("retention_ms" = Option<u64>, Query, minimum = 1, description = "Delete records older than this \
            many milliseconds"),
        ("retention_bytes" = Option<u64>, Query, minimum = 1, description = "Delete the oldest records when \
            a partition exceeds this many bytes"),
        ("retention_groups" = Option<String>, Query, description = "Comma-separated groups. Keep a record \
            beyond `retention_ms` until all of them have finished it"),
        ("keep_finished" = Option<bool>, Query, description = "`false` deletes a record as soon as the \
            `retention_groups` have finished it; default `true`"),
        ("follow_source_retention" = Option<bool>, Query, description = "Delete the dead letters that are no \
            longer needed at the age limit of the topic in which they failed"),
        ("compact" = Option<bool>, Query, description = "Keep only the newest record of each key"),
        ("index_keys" = Option<bool>, Query, description = "Index the records of each key, so that reads by key need not scan the topic"),
        ("value_format" = Option<ValueFormat>, Query, description = "How values are returned over HTTP; default `auto`"),
        ("key_format" = Option<KeyFormat>, Query, description = "How keys are returned over HTTP; default `auto`"),
        ("validation" = Option<Validation>, Query, description = "What happens to a value that does not match the format, or \
            the `schema` in the body; default `off`"),
        ("max_record_bytes" = Option<u64>, Query, minimum = 1, maximum = 10485760, description = "Refuse \
            records larger than this many bytes; default 1048576"),
        ("compression" = Option<String>, Query, description = "Compression that the leader applies to uncompressed batches: `lz4`, \
            `zstd` or `none` (default)"),
        ("unclean_election" = Option<bool>, Query, description = "Elect an out-of-sync replica when no in-sync replica is alive: \
            acknowledged records are LOST"),
        ("partitioner" = Option<String>, Query, description = "How a record's key selects its partition: `murmur2` \
            (default) as in Kafka's Java client, or `crc32c`"),
        ("dedup_window_ms" = Option<u64>, Query, minimum = 1, maximum = 604800000, description = "How long the \
            topic remembers an `Idempotency-Key`, in milliseconds; default 120000"),
        ("min_isr" = Option<u32>, Query, minimum = 1, maximum = 9, description = "Minimum number of in-sync \
            replicas for a publish; default 2 if the replication factor is 3 or more, otherwise 1"),
        ("wait" = Option<String>, Query, description = "`ready`: respond once every partition has a leader and all replicas are in sync"),
        ("take_ownership" = Option<bool>, Query, description = "Replace the owner of an existing topic with the `owner` in the body"),
    ),
    request_body(content = Option<TopicCreation>, description = "Settings can be given in this body, as query parameters, or both"),
    responses(
        (status = 200, description = "The topic is committed by a majority of the voting brokers, and is \
            known to this broker", body = CreateTopicResponse),
        (status = 400, description = "UNKNOWN_BROKER", body = Problem),
        (status = 409, description = "TOPIC_EXISTS: the topic exists with a different partition count or \
            different settings; TOPIC_OWNED: the topic has another owner; TOO_FEW_BROKERS; CONFLICT: the \
            requested leader is not alive", body = Problem),
        (status = 503, description = "UNAVAILABLE: nothing was changed", body = Problem),
    )
)]
pub(crate) async fn create(State(app): State<App>, whole: Whole) -> ServiceResult<Response> {
    let mut query = whole.query();
    let deadline = deadline(&mut query, &whole);
    let ready = query
        .choice("wait", &[("ready", true)], "use ready, or omit it")
        .unwrap_or(false);
    let take_ownership = query.flag("take_ownership");
    let owner_uid = query.text("owner_uid").map(str::to_owned);
    let request = asked(&whole, query)?;
    let name = request.name.clone();
    let may_warn = request.retention_groups.is_some() || request.schema.is_some();
    let change = creation(request, owner_uid, take_ownership, "query")?;
    let (outcome, image) = admin::change(&app, &whole.cx, change, deadline).await?;
    let ready = if ready {
        Some(wait_ready(&app, outcome.topic, deadline).await)
    } else {
        None
    };
    let created = created(&app, &image, &name, outcome)?;

    let mut response = CreateTopicResponse {
        created: TopicCreated { ready, ..created },
        warnings: Vec::new(),
    };
    if may_warn && let Some(entry) = image.topics.get(&outcome.topic) {
        let topic = describe(&app, &whole.cx, &image, outcome.topic, entry);
        response.warnings = retention_warnings(&app, &whole.cx, &topic).await;
        response.warnings.extend(schema_warning(&topic.config));
    }
    Ok(answer(outcome.at, response))
}

/// Describes a topic that was created, or already existed.
pub(super) fn created(
    app: &App,
    image: &Image,
    name: &str,
    outcome: Applied,
) -> ServiceResult<TopicCreated> {
    let entry = image
        .topics
        .get(&outcome.topic)
        .ok_or_else(|| topic_not_found(name))?;
    Ok(TopicCreated {
        status: "ok".to_owned(),
        topic: name.to_string(),
        owner_id: entry
            .partitions
            .first()
            .and_then(|first| first.leader.or(first.replicas.first().copied())),
        leader_id: app.controller(),
        id: outcome.topic,
        created: outcome.created,
        owner: entry.config.owner.clone(),
        partitions: u32::try_from(entry.partitions.len()).expect("bounded by limits"),
        replication_factor: entry.config.replication_factor,
        ready: None,
        at: outcome.at,
    })
}

/// Builds a request to create a topic from the HTTP body and the query string.
fn asked(whole: &Whole, mut query: Query<'_>) -> ServiceResult<TopicCreation> {
    let mut request = TopicCreation::default();
    if !whole.body.iter().all(u8::is_ascii_whitespace) {
        // The body may omit the topic's name if the query string has it. Copy the name from the
        // query string into the body's fields before they are deserialized.
        let mut fields: serde_json::Map<String, serde_json::Value> = whole.json()?;
        fields.retain(|name, _| !name.starts_with('_'));
        let name = query.text("name").unwrap_or_default();
        if !name.is_empty() || !fields.contains_key("name") {
            fields.insert("name".to_owned(), name.into());
        }
        request = read_value(serde_json::Value::from(fields), &["body"])?;
    }
    request.partitioner = partitioner(&mut query).or(request.partitioner);
    let window_ms = query.number("dedup_window_ms", 1, DEDUP_WINDOW_MS_MAX);
    request.dedup_window_ms = window_ms.map(Some).or(request.dedup_window_ms);
    match query.text("name") {
        Some(name) => request.name = name.to_owned(),
        None if request.name.is_empty() => drop(query.required("name")),
        None => {}
    }
    let rf = query.number("rf", 1, REPLICATION_FACTOR_MAX);
    let rf = rf.or_else(|| query.number("replication_factor", 1, REPLICATION_FACTOR_MAX));
    request.replication_factor = rf.or(request.replication_factor);
    request.partitions = query
        .number("partitions", 1, PARTITIONS_MAX)
        .or(request.partitions);
    request.owner_id = query
        .number("owner_id", 0, u32::MAX)
        .map(BrokerId)
        .or(request.owner_id);
    request.min_isr = query
        .number("min_isr", 1, REPLICATION_FACTOR_MAX)
        .or(request.min_isr);
    request.retention_ms = query
        .number("retention_ms", 1, u64::MAX)
        .or(request.retention_ms);
    request.retention_bytes = query
        .number("retention_bytes", 1, u64::MAX)
        .or(request.retention_bytes);
    if let Some(names) = query.text("retention_groups") {
        let groups: Result<_, InvalidName> = names.split(',').map(GroupId::try_from).collect();
        let groups =
            groups.map_err(|error| invalid_name(&error, &["query", "retention_groups"]))?;
        request.retention_groups = Some(groups);
    }
    let most = u64::try_from(LARGE_RECORD_BYTES_MAX).expect("a number of bytes fits 64 bits");
    request.max_record_bytes = query
        .number("max_record_bytes", 1, most)
        .or(request.max_record_bytes);
    let codecs = [
        ("none", None),
        ("lz4", Some(Compression::Lz4)),
        ("zstd", Some(Compression::Zstd)),
    ];
    let compression = query.choice("compression", &codecs, "use lz4, zstd or none");
    request.compression = compression.unwrap_or(request.compression);
    request.value_format = query.parsed("value_format").or(request.value_format);
    request.key_format = query.parsed("key_format").or(request.key_format);
    request.validation = query.parsed("validation").or(request.validation);
    for (name, field) in [
        ("keep_finished", &mut request.keep_finished),
        (
            "follow_source_retention",
            &mut request.follow_source_retention,
        ),
        ("compact", &mut request.compact),
        ("index_keys", &mut request.index_keys),
        ("unclean_election", &mut request.unclean_election),
    ] {
        if query.text(name).is_some() {
            *field = Some(query.flag(name));
        }
    }
    query.finish()?;
    check_creation(&request)?;
    Ok(request)
}

/// Reads the parameter `partitioner`.
pub(crate) fn partitioner(query: &mut Query<'_>) -> Option<Partitioner> {
    let all = [Partitioner::Crc32c, Partitioner::Murmur2]
        .map(|partitioner| (partitioner.name(), partitioner));
    query.choice("partitioner", &all, "use crc32c or murmur2")
}

/// Waits until every partition of a topic has a leader and all its replicas in sync.
async fn wait_ready(app: &App, topic: TopicId, deadline: Instant) -> bool {
    let whole = |partition: &PartitionEntry| {
        partition.leader.is_some()
            && partition
                .replicas
                .iter()
                .all(|id| partition.isr.contains(id))
    };
    let fits = |image: &Image| {
        image
            .topics
            .get(&topic)
            .is_some_and(|entry| entry.partitions.iter().all(whole))
    };
    app.image_where(deadline, fits).await.is_some()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use bytes::Bytes;
    use http::HeaderMap;
    use pubsub_core::wire::error::Detail;

    fn asked(uri: &str, body: &'static str) -> ServiceResult<TopicCreation> {
        let whole = Whole {
            uri: uri.parse().unwrap(),
            headers: HeaderMap::new(),
            body: Bytes::from_static(body.as_bytes()),
            cx: crate::service::context::SYSTEM.clone(),
            _lease: Default::default(),
        };
        super::asked(&whole, whole.query())
    }

    #[test]
    fn a_creation_comes_from_the_query_the_body_or_both() {
        let query = asked("/admin/topics?name=a&rf=2&partitions=4&owner_id=3", "").unwrap();
        let body = asked(
            "/admin/topics",
            r#"{"name":"a","rf":2,"partitions":4,"owner_id":3}"#,
        )
        .unwrap();
        let both = asked(
            "/admin/topics?name=a&rf=2",
            r#"{"partitions":4,"owner_id":3}"#,
        )
        .unwrap();
        assert_eq!((&query, &query), (&body, &both));
        assert_eq!(
            (query.replication_factor, query.partitions, query.owner_id),
            (Some(2), Some(4), Some(BrokerId(3)))
        );
    }

    #[test]
    fn a_creation_out_of_bounds_names_the_field() {
        for (uri, body, place) in [
            ("/admin/topics", "", "name"),
            ("/admin/topics", "{}", "name"),
            ("/admin/topics?name=a&rf=0", "", "rf"),
            ("/admin/topics?name=a&rf=-1", "", "rf"),
            ("/admin/topics?name=a", r#"{"partitions":0}"#, "partitions"),
            (
                "/admin/topics?name=a",
                r#"{"replication_factor":10}"#,
                "replication_factor",
            ),
        ] {
            let Detail::Fields(fields) = asked(uri, body).unwrap_err().0.detail else {
                panic!("a list")
            };
            assert_eq!(fields[0].loc[1], place, "{uri} {body}");
        }
    }
}
