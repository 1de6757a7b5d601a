//! Routes that describe topics, replicas, brokers and the controller, from this broker's image and
//! replica views.

use crate::http::serve::{App, Call, Segments};
use crate::service::admin::describe::{
    add_ends, describe, describe_brokers, describe_controller, describe_partitions, describe_topic,
    followers, visible_topic,
};
use crate::service::error::ServiceResult;
use crate::service::mirror;
use crate::service::topics::Topic;
use axum::Json;
use axum::extract::State;
use pubsub_core::control::image::{Image, PartitionEntry};
use pubsub_core::ids::{BrokerId, TopicName};
use pubsub_core::mirror::described::{DescribedTopic, DescribedTopics};
use pubsub_core::wire::admin::{
    BrokerList, ControllerDescription, IsrOverview, Metadata, ReplicaDescription, TopicDescription,
    TopicIsr, TopicList, TopicReplicas,
};

/// The maximum number of topics per page, for clients that paginate.
const TOPICS_LISTED_MAX: usize = 1_000;

/// Lists topics with their placement, ISR and settings.
#[utoipa::path(
    get, path = "/admin/topics", tag = "admin",
    params(
        ("internal" = Option<bool>, Query, description = "Include internal topics"),
        ("prefix" = Option<String>, Query, description = "Only topics whose names start with this prefix"),
        ("after" = Option<String>, Query, description = "Only topics after this name: pass the last name of the previous page"),
        ("limit" = Option<u32>, Query, minimum = 1, maximum = 1000, description = "Maximum number of topics; default: all"),
        ("ends" = Option<bool>, Query, description = "Also fetch the start and end offsets of partitions that this broker does not hold"),
    ),
    responses((status = 200, description = "Sorted by name", body = TopicList))
)]
pub(crate) async fn topics(
    State(app): State<App>,
    call: Call,
) -> ServiceResult<Json<DescribedTopics>> {
    let mut query = call.query();
    let internal = query.flag("internal");
    let prefix = query.text("prefix").unwrap_or_default().to_owned();
    let after = query.text("after").unwrap_or_default().to_owned();
    let limit = query
        .number("limit", 1, TOPICS_LISTED_MAX)
        .unwrap_or(usize::MAX);
    let ends = query.flag("ends");
    query.finish()?;
    let image = app.confirmed_image().await?;
    let fits =
        |name: &TopicName| name.as_str() > after.as_str() && name.as_str().starts_with(&prefix);
    let mut shown: Vec<_> = call
        .cx
        .listed_topics(&image, internal)
        .filter(|(_, entry)| fits(&entry.name))
        .collect();
    shown.sort_unstable_by(|(_, one), (_, other)| one.name.cmp(&other.name));
    // Apply the page limit before building the descriptions. Clients page through large topic
    // lists, and describing every topic for each page would be wasteful.
    let shown = shown.into_iter().take(limit);
    let mut topics: Vec<_> = shown
        .map(|(id, entry)| describe(&app, &call.cx, &image, id, entry))
        .collect();
    if ends {
        add_ends(&app, &mut topics).await;
    }
    let topics = topics.into_iter().map(|it| with_mode(&image, it));
    Ok(Json(DescribedTopics {
        topics: topics.collect(),
    }))
}

/// Describes one topic.
#[utoipa::path(
    get, path = "/admin/topics/{name}", tag = "admin",
    params(
        ("ends" = Option<bool>, Query, description = "Also fetch the start and end offsets of partitions that this broker does not hold"),
    ),
    responses((status = 200, description = "The topic. One that is or was frozen or a mirror also has \
        the field `mirror`, as in GET /admin/mirrors", body = TopicDescription))
)]
pub(crate) async fn topic(
    State(app): State<App>,
    Segments(name): Segments<String>,
    call: Call,
) -> ServiceResult<Json<DescribedTopic>> {
    let mut query = call.query();
    let ends = query.flag("ends");
    query.finish()?;
    let topic = describe_topic(&app, &call.cx, &name, ends).await?;
    let image = app.image().await?;
    Ok(Json(with_mode(&image, topic)))
}

fn with_mode(image: &Image, topic: TopicDescription) -> DescribedTopic {
    let mirror = mirror::status(image, topic.id);
    DescribedTopic { topic, mirror }
}

/// Lists a topic's replicas.
#[utoipa::path(
    get, path = "/replicas/{topic}", tag = "read",
    responses((status = 200, description = "The top-level fields describe partition 0; the `partitions` \
        field describes every partition", body = TopicReplicas))
)]
pub(crate) async fn replicas(
    State(app): State<App>,
    Segments(name): Segments<String>,
    call: Call,
) -> ServiceResult<Json<TopicReplicas>> {
    let Topic { name, id, entry } = visible_topic(&app, &call.cx, &name).await?;
    let first = entry.partitions.first();
    let partitions = describe_partitions(&app, id, &entry);
    let owner = partitions.first().and_then(|first| first.leader);

    let replicas = first.map(|first| {
        let describe = |broker: &BrokerId| ReplicaDescription {
            broker_id: *broker,
            api_base: app.api_base(*broker).unwrap_or_default(),
            is_owner: owner == Some(*broker),
            in_isr: first.isr.contains(broker),
        };
        first.replicas.iter().map(describe).collect()
    });
    Ok(Json(TopicReplicas {
        topic: name.to_string(),
        owner,
        isr: first.map(|first| first.isr.clone()).unwrap_or_default(),
        replicas: replicas.unwrap_or_default(),
        partitions,
    }))
}

/// Returns the current controller.
#[utoipa::path(get, path = "/admin/leader", tag = "admin", responses((status = 200, description = "The \
    controller, as known to this broker", body = ControllerDescription)))]
pub(crate) async fn controller(State(app): State<App>) -> Json<ControllerDescription> {
    Json(describe_controller(&app))
}

/// Shows the in-sync replicas of every topic.
#[utoipa::path(get, path = "/admin/isr", tag = "admin", responses((status = 200, description = "By topic", body = IsrOverview)))]
pub(crate) async fn isr(State(app): State<App>, call: Call) -> ServiceResult<Json<IsrOverview>> {
    let image = app.confirmed_image().await?;
    let topics = call.cx.listed_topics(&image, false).map(|(id, entry)| {
        let first = entry.partitions.first();
        let replicas = first
            .map(|first| first.replicas.as_slice())
            .unwrap_or_default();
        let partitions = describe_partitions(&app, id, entry);
        let shown = TopicIsr {
            owner: partitions.first().and_then(|first| first.leader),
            followers: first.map(followers).unwrap_or_default(),
            isr: first.map(|first| first.isr.clone()).unwrap_or_default(),
            alive: replicas
                .iter()
                .map(|broker| (*broker, image.is_alive(*broker)))
                .collect(),
            min_sync_followers: entry.config.min_isr.saturating_sub(1),
            min_isr: entry.config.min_isr,
            partitions,
        };
        (entry.name.to_string(), shown)
    });
    Ok(Json(IsrOverview {
        leader_id: app.controller(),
        topics: topics.collect(),
    }))
}

/// Lists the brokers.
#[utoipa::path(get, path = "/admin/brokers", tag = "admin", responses((status = 200, description = "Sorted by id", body = BrokerList)))]
pub(crate) async fn brokers(State(app): State<App>) -> ServiceResult<Json<BrokerList>> {
    let image = app.confirmed_image().await?;
    let controller = app.controller();
    Ok(Json(BrokerList {
        leader_id: controller,
        brokers: describe_brokers(&image, controller),
    }))
}

/// Returns a summary of every topic's placement.
#[utoipa::path(get, path = "/metadata", tag = "admin", responses((status = 200, description = "By topic", body = Metadata)))]
pub(crate) async fn metadata(State(app): State<App>, call: Call) -> ServiceResult<Json<Metadata>> {
    let image = app.confirmed_image().await?;
    let firsts = || {
        let visible = call.cx.listed_topics(&image, false);
        visible.filter_map(|(_, entry)| Some((entry.name.to_string(), entry.partitions.first()?)))
    };
    let placed = |(name, first): (String, &PartitionEntry)| {
        let placed = first.leader.into_iter().chain(followers(first)).collect();
        (name, placed)
    };
    Ok(Json(Metadata {
        leader_id: app.controller(),
        cluster_id: Some(image.cluster_id),
        version: image.at.version,
        controller_epoch: image.at.epoch,
        topics: firsts().map(placed).collect(),
        isr: firsts()
            .map(|(name, first)| (name, first.isr.clone()))
            .collect(),
    }))
}
