//! Looks up topics by name. The lookups allow for the fact that this broker's cluster metadata may
//! be slightly out of date.

pub(crate) mod auto_create;

use crate::cluster::delayed::delay_topic_name;
use crate::service::Service;
use crate::service::context::{Context, Routing};
use crate::service::error::{
    ServiceError, ServiceResult, partition_not_found, topic_not_found, unavailable,
};
use crate::service::router::Operation;
use pubsub_core::access::{Action, DEAD_LETTERS, What};
use pubsub_core::control::image::{Image, TopicEntry};
use pubsub_core::dedup::Layout;
use pubsub_core::feature::Feature;
use pubsub_core::ids::{At, BrokerId, TopicId, TopicName, TopicPartition};
use pubsub_core::peer::request::{Describe, ImageVersion};
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::gap::{Gap, GapReason};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// How long a request waits for this broker to receive the cluster metadata that the request needs.
const IMAGE_WAIT: Duration = Duration::from_millis(1_000);
/// The longest that a read waits for a dead-letter topic to be created. A healthy cluster needs
/// less time.
const DEAD_LETTERS_WAIT: Duration = Duration::from_secs(5);

/// A topic's metadata from the newest image.
#[derive(Clone, Debug)]
pub(crate) struct Topic {
    pub(crate) name: TopicName,
    pub(crate) id: TopicId,
    pub(crate) entry: Arc<TopicEntry>,
}

impl Topic {
    /// Returns a gap of unknown size in this topic.
    pub(crate) fn gap(&self, reason: GapReason) -> Gap {
        Gap::new(Some(self.name.to_string()), reason)
    }

    /// Returns the name of a queue's dead-letter topic: the one in its settings, or else the default.
    pub(crate) fn dead_letter_name(&self, named: Option<&TopicName>) -> String {
        named.map_or_else(
            || format!("{}{DEAD_LETTERS}", self.name),
            ToString::to_string,
        )
    }

    /// Returns whether a queue on this topic can have dead letters in the topic `letters`. Those from
    /// before it named another one are still in the default topic.
    pub(crate) fn sends_letters_to(&self, named: Option<&TopicName>, letters: &str) -> bool {
        [named, None]
            .into_iter()
            .any(|it| self.dead_letter_name(it) == letters)
    }

    /// Finds a topic in an image by its name.
    fn named(image: &Image, name: &TopicName) -> Option<Self> {
        let (id, entry) = image.topic_by_name(name)?;
        Some(Self {
            name: name.clone(),
            id,
            entry: Arc::clone(entry),
        })
    }

    /// Finds a topic in an image by its id.
    pub(crate) fn of(image: &Image, id: TopicId) -> Option<Self> {
        let entry = Arc::clone(image.topics.get(&id)?);
        Some(Self {
            name: entry.name.clone(),
            id,
            entry,
        })
    }

    /// Returns the number of partitions.
    pub(crate) fn partitions(&self) -> u32 {
        u32::try_from(self.entry.partitions.len()).expect("bounded by limits")
    }

    /// Returns how records are currently distributed among the partitions.
    pub(crate) fn layout(&self) -> Layout {
        Layout::new(self.entry.config.partitioner, self.partitions())
    }

    /// Returns one of the topic's partitions.
    ///
    /// # Errors
    /// 404 if there is no such partition.
    pub(crate) fn partition(&self, partition: u32) -> ServiceResult<TopicPartition> {
        if partition < self.partitions() {
            return Ok(TopicPartition {
                topic: self.id,
                partition,
            });
        }
        Err(partition_not_found(
            self.name.as_str(),
            partition,
            self.entry.partitions.len(),
        ))
    }

    /// Returns the partition with the number `named`. If `named` is `None`, returns the topic's
    /// only partition. `place` names the part of the request that contains the parameter, for use
    /// in the error.
    ///
    /// # Errors
    /// 404 if there is no such partition; 422 if `named` is `None` and the topic has several
    /// partitions.
    pub(crate) fn partition_or_only(
        &self,
        named: Option<u32>,
        place: &str,
    ) -> ServiceResult<TopicPartition> {
        if named.is_none() && self.partitions() != 1 {
            let msg = format!(
                "the topic has {} partitions: specify one with the partition \
                parameter",
                self.partitions()
            );
            return Err(ServiceError::field("missing", &[place, "partition"], msg));
        }
        self.partition(named.unwrap_or_default())
    }
}

impl Service {
    /// Returns the newest image. Waits briefly if there is none yet.
    ///
    /// # Errors
    /// 503 while this broker belongs to no cluster.
    pub(crate) async fn image(&self) -> ServiceResult<Arc<Image>> {
        if let Some(image) = self.broker.image() {
            return Ok(image);
        }

        let found = Box::pin(self.image_where(Instant::now() + IMAGE_WAIT, |_| true)).await;
        found.ok_or_else(not_joined)
    }

    /// Returns an image with every acknowledged change. While the controller is unreachable, returns
    /// the newest that this broker has.
    ///
    /// # Errors
    /// As [`Service::image`].
    pub(crate) async fn confirmed_image(&self) -> ServiceResult<Arc<Image>> {
        if let Some(controller) = self.controller().filter(|id| *id != self.id)
            && self.all_support(Feature::ImageVersions)
            && let Ok(at) = self.ask_within(controller, ImageVersion, IMAGE_WAIT).await
        {
            let until = Instant::now() + IMAGE_WAIT;
            self.image_where(until, |image| image.at >= at).await;
        }
        self.image().await
    }

    /// Waits for an image that satisfies `fits`. Returns `None` on timeout.
    pub(crate) async fn image_where(
        &self,
        until: Instant,
        fits: impl Fn(&Image) -> bool,
    ) -> Option<Arc<Image>> {
        let mut images = self.broker.images();
        let found = images.wait_for(|image| image.as_deref().is_some_and(&fits));
        if let Ok(Ok(image)) = tokio::time::timeout_at(until, found).await {
            return image.clone();
        }

        // The wait ends at once if the control task has failed, but callers use it as a pause.
        tokio::time::sleep_until(until).await;
        None
    }

    /// Returns a topic by name. If this broker does not know the name, it checks with the
    /// controller before returning a 404.
    ///
    /// # Errors
    /// 404 if the topic does not exist; 503 if that can't be confirmed now.
    pub(crate) async fn topic(&self, cx: &Context, name: &str) -> ServiceResult<Topic> {
        let topic = self.find_topic(cx, name).await?;
        cx.check_end_user_topic(name, topic.id)?;
        Ok(topic)
    }

    async fn find_topic(&self, cx: &Context, name: &str) -> ServiceResult<Topic> {
        if let Routing::Forwarded(Some(id)) = cx.routing {
            return Box::pin(self.forwarded_topic(id, name)).await;
        }

        let Ok(name) = TopicName::try_from(name) else {
            return Err(topic_not_found(name));
        };

        let image = self.image().await?;
        match Topic::named(&image, &name) {
            Some(topic) => Ok(topic),
            None => Box::pin(self.topic_via_controller(name, cx.is_forwarded())).await,
        }
    }

    /// Returns the topic of a forwarded request. `id` is the topic id that the forwarding broker
    /// looked up. Waits briefly if this broker's metadata does not contain that id yet.
    async fn forwarded_topic(&self, id: TopicId, name: &str) -> ServiceResult<Topic> {
        let knows_id =
            |image: &Image| image.topics.contains_key(&id) || image.tombstones.contains_key(&id);
        let image = self
            .image_where(Instant::now() + IMAGE_WAIT, knows_id)
            .await;

        // Check that `id` belongs to the topic `name`, because grants were checked only for the
        // name. Any client can mark its request as forwarded and supply the id of another topic.
        let topic = image
            .and_then(|image| Topic::of(&image, id))
            .filter(|topic| topic.name.as_str() == name);
        topic.ok_or_else(|| {
            unavailable(format!(
                "topic {name} was deleted or recreated, and the change has not reached every broker yet; \
                 try again"
            ))
        })
    }

    /// Returns a topic that clients may write to or use as a queue.
    ///
    /// # Errors
    /// As [`Service::topic`]; `UNSUPPORTED` for an internal topic.
    pub(crate) async fn user_topic(&self, cx: &Context, name: &str) -> ServiceResult<Topic> {
        let topic = self.topic(cx, name).await?;
        if topic.name.is_internal() {
            let detail = format!(
                "topic {name} is internal, and this request is not supported for internal topics"
            );
            return Err(ServiceError::new(ProblemCode::Unsupported, detail));
        }
        Ok(topic)
    }

    /// If `name` is the dead-letter topic of an existing topic, waits until the dead-letter topic
    /// exists. A dead-letter topic is created shortly after the first record is dead-lettered.
    pub(crate) async fn await_dead_letters(&self, name: &str, until: Instant) {
        let Some(source) = name.strip_suffix(DEAD_LETTERS) else {
            return;
        };

        let exists = |image: &Image, name: &str| {
            TopicName::try_from(name).is_ok_and(|name| image.topic_by_name(&name).is_some())
        };
        let until = until.min(Instant::now() + DEAD_LETTERS_WAIT);
        self.image_where(until, |image| exists(image, name) || !exists(image, source))
            .await;
    }

    /// Looks for a topic that this broker's image lacks. The topic may have just been created, so
    /// only the controller can confirm that it does not exist.
    async fn topic_via_controller(
        &self,
        name: TopicName,
        is_forwarded: bool,
    ) -> ServiceResult<Topic> {
        let until = Instant::now() + IMAGE_WAIT;
        let status = self.broker.status();
        if status.leading {
            return Err(topic_not_found(name.as_str()));
        }

        if let Some(controller) = status.controller
            && controller != self.id
            && !is_forwarded
        {
            let described = self
                .ask_other(controller, Describe(name.clone()), IMAGE_WAIT)
                .await;
            if described.is_err_and(|error| error.code() == ProblemCode::TopicNotFound) {
                return Err(topic_not_found(name.as_str()));
            }
        }

        let image = self
            .image_where(until, |image| image.topic_by_name(&name).is_some())
            .await;
        let topic = image.and_then(|image| Topic::named(&image, &name));
        topic.ok_or_else(|| {
            unavailable(format!(
                "topic {name} is not known to this broker, and the controller cannot confirm right now \
                 whether the topic exists; try again"
            ))
        })
    }

    /// Waits until the internal topic of delayed records exists. Returns the topic, and a version
    /// of the cluster metadata that contains it.
    ///
    /// # Errors
    /// 503 if the cluster has not created the topic in time.
    pub(crate) async fn delay_topic(&self, until: Instant) -> ServiceResult<(Topic, At)> {
        let has_topic = |image: &Image| image.topic_by_name(delay_topic_name()).is_some();
        let image = self.image_where(until, has_topic).await;

        let found = image.and_then(|image| {
            let topic = Topic::named(&image, delay_topic_name())?;
            Some((topic, image.at))
        });
        found.ok_or_else(|| {
            unavailable(
                "the cluster has not yet created its internal topic for delayed \
            records; try again",
            )
        })
    }

    /// Returns the base URL of a broker's client listener.
    pub(crate) fn api_base(&self, broker: BrokerId) -> Option<String> {
        if let Some(image) = self.broker.image()
            && let Some(entry) = image.brokers.get(&broker)
        {
            return Some(entry.api_base.clone());
        }
        self.broker
            .endpoint(broker)
            .map(|endpoint| endpoint.api_base)
    }
}

/// Topic lookups that use only this broker's image, which may be stale. They are for clients that
/// refresh their metadata and retry. Each lookup checks authorization first, so that an
/// unauthorized caller cannot discover whether a topic exists.
impl Service {
    pub(crate) fn topic_to_read(&self, cx: &Context, name: &str) -> ServiceResult<Topic> {
        cx.may_consume(name, None)?;
        self.known_topic(name)
    }

    pub(crate) fn topic_to_list_offsets(&self, cx: &Context, name: &str) -> ServiceResult<Topic> {
        cx.may_list_offsets(name)?;
        self.known_topic(name)
    }

    pub(crate) fn topic_to_publish(&self, cx: &Context, name: &str) -> ServiceResult<Topic> {
        cx.may_publish(name)?;
        self.known_topic(name)
    }

    pub(crate) fn topic_to_describe(&self, cx: &Context, name: &str) -> ServiceResult<Topic> {
        cx.may_describe_topic(name)?;
        self.known_topic(name)
    }

    /// Looks up a topic by id. Topic ids cannot be guessed, so it is safe to reveal whether an id
    /// exists.
    ///
    /// If this method returns an authorization error, the error's message must not be sent to the
    /// client, because it contains the topic's name.
    pub(crate) fn topic_to_describe_by_id(
        &self,
        cx: &Context,
        id: TopicId,
    ) -> ServiceResult<Topic> {
        let image = self.broker.image().ok_or_else(not_joined)?;
        let topic = Topic::of(&image, id).filter(|topic| !topic.name.is_internal());
        let topic = topic.ok_or_else(|| topic_not_found(&id.0.to_string()))?;

        cx.may_describe_topic(topic.name.as_str())?;
        Ok(topic)
    }

    fn known_topic(&self, name: &str) -> ServiceResult<Topic> {
        let image = self.broker.image().ok_or_else(not_joined)?;
        let valid = TopicName::try_from(name)
            .ok()
            .filter(|name| !name.is_internal());
        valid
            .and_then(|name| Topic::named(&image, &name))
            .ok_or_else(|| topic_not_found(name))
    }
}

impl Operation for ImageVersion {
    type Reply = At;

    async fn run(self, service: &Service) -> ServiceResult<At> {
        Ok(service.image().await?.at)
    }
}

/// What a caller's grants allow on a topic.
pub(crate) struct TopicPermissions {
    pub(crate) publish: bool,
    pub(crate) read: bool,
    pub(crate) manage: bool,
}

/// Methods that report a caller's permissions, for inclusion in responses. They do not replace an
/// operation's own authorization check, and do not log denials.
impl Context {
    pub(crate) fn topic_permissions(&self, name: &str) -> TopicPermissions {
        let holds = |action| self.principal.holds(action, What::Topic(name));
        TopicPermissions {
            publish: holds(Action::Publish),
            read: holds(Action::Read),
            manage: holds(Action::Manage),
        }
    }

    pub(crate) fn is_cluster_manager(&self) -> bool {
        self.principal.holds(Action::Manage, What::Cluster)
    }
}

fn not_joined() -> ServiceError {
    unavailable("this broker has not joined the cluster yet; retry or use another broker")
}
