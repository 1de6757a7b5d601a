//! Creates, describes and changes SQS queues.
//!
//! A queue's settings are in two places, its topic and its group, so no change is atomic. Repeating
//! an interrupted call completes it.

use super::{Queue, find_current, list};
use crate::service::Service;
use crate::service::admin::{self, create_topic};
use crate::service::context::Context;
use crate::service::delayed::survey_delayed;
use crate::service::error::{ServiceError, ServiceResult, unavailable};
use crate::service::groups::coordinator::coordinator_deadline;
use crate::service::groups::{self, lag};
use crate::service::queue::settings::configure;
use crate::service::router::concurrency::concurrently;
use pubsub_core::control::Extras;
use pubsub_core::feature::Feature;
use pubsub_core::group::GroupDescription;
use pubsub_core::group::work::{OpenRecords, WorkingOn};
use pubsub_core::limits::{WORK_ACK_WAIT_MS, WORK_ACK_WAIT_MS_DEFAULT};
use pubsub_core::peer::{Change, TopicChange};
use pubsub_core::sqs::queue_defaults;
use pubsub_core::wire::admin::{TopicCreation, TopicPatch};
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::formats::{Validation, ValueFormat};
use pubsub_core::wire::sqs::{SqsPending, SqsQueue, is_fifo};
use pubsub_core::wire::work::WorkSettings;
use tokio::time::Instant;

/// Four days, as in SQS.
const RETENTION_MS_DEFAULT: u64 = 4 * 24 * 3_600_000;
/// A message of 1 MiB takes more as a record, because its attributes become JSON.
const RECORD_BYTES_MAX: u64 = 2 << 20;
/// How many groups are described at a time.
const GROUPS_AT_ONCE: usize = 32;

/// The settings of a queue that SQS clients know.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Settings {
    pub(crate) sqs: SqsQueue,
    pub(crate) retention_ms: Option<u64>,
    ack_wait_ms: u64,
    pub(crate) redrive: Option<Redrive>,
    /// Whether the caller has set `redrive`. Its grants then authorize the dead letters, even if the
    /// policy is unchanged.
    pub(crate) sets_redrive: bool,
}

/// Where a queue's messages go after how many receives.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Redrive {
    pub(crate) topic: String,
    pub(crate) max_attempts: u32,
}

impl Settings {
    fn of_new_queue() -> Self {
        Self {
            sqs: SqsQueue::default(),
            retention_ms: Some(RETENTION_MS_DEFAULT),
            ack_wait_ms: WORK_ACK_WAIT_MS_DEFAULT,
            redrive: None,
            sets_redrive: false,
        }
    }

    fn of(queue: &Queue, group: &GroupDescription) -> Self {
        let work = work_of(queue, group).map(|work| &work.settings);
        let redrive = work.filter(|it| it.max_attempts > 0).map(|work| Redrive {
            topic: queue
                .topic
                .dead_letter_name(work.dead_letter_topic.as_ref()),
            max_attempts: work.max_attempts,
        });
        Self {
            sqs: queue.sqs().clone(),
            retention_ms: queue.topic.entry.config.retention_ms,
            ack_wait_ms: work.map_or(WORK_ACK_WAIT_MS_DEFAULT, |work| work.ack_wait_ms),
            redrive,
            sets_redrive: false,
        }
    }

    pub(crate) fn visibility_ms(&self) -> u64 {
        if self.sqs.stays_visible {
            0
        } else {
            self.ack_wait_ms
        }
    }

    pub(crate) fn set_visibility_ms(&mut self, ms: u64) {
        self.sqs.stays_visible = ms == 0;
        self.ack_wait_ms = ms.max(WORK_ACK_WAIT_MS.0);
    }

    /// Takes from `other` what only changes how attributes read back.
    fn keep_spelling_of(&mut self, other: &Self) {
        self.sqs
            .dead_letter_arn
            .clone_from(&other.sqs.dead_letter_arn);
        self.sqs.reports_unencrypted = other.sqs.reports_unencrypted;
    }

    /// Drops the spelling during an upgrade, because brokers before 0.6.0 accepted it too.
    async fn fit_to_level(&mut self, service: &Service) {
        if self.sqs.is_extended() && !service.adopts(Feature::Release0_6).await {
            self.keep_spelling_of(&Self::of_new_queue());
        }
    }

    /// Returns the topic's setting for a queue whose group is not configured yet.
    fn pending(&self) -> SqsQueue {
        let mut sqs = self.sqs.clone();
        sqs.pending = Some(self.of_group());
        sqs
    }

    fn of_group(&self) -> SqsPending {
        let mut group = SqsPending::default();
        group.ack_wait_ms = self.ack_wait_ms;
        if let Some(redrive) = &self.redrive {
            group.max_attempts = redrive.max_attempts;
            group.dead_letter_topic.clone_from(&redrive.topic);
        }
        group
    }
}

fn work_of<'a>(queue: &Queue, group: &'a GroupDescription) -> Option<&'a WorkingOn> {
    let mut all = group.working_on.iter();
    all.find(|work| work.topic == queue.topic.id)
}

impl Queue {
    /// Returns whether the topic exists only for this queue. Any other topic may have other readers.
    pub(super) fn owns_topic(&self) -> bool {
        self.sqs().created_ms.is_some() && self.topic.entry.config.owner.is_none()
    }
}

/// A queue's settings and its group's progress, at one point in time.
pub(crate) struct Description {
    pub(crate) settings: Settings,
    group: GroupDescription,
}

/// Describes a queue. Any permission on its topic is enough, because producers need that too.
pub(crate) async fn describe(
    service: &Service,
    cx: &Context,
    queue: &Queue,
) -> ServiceResult<Description> {
    cx.may_describe_topic(queue.name())?;
    let group = service.find_group(&queue.group).await?.unwrap_or_default();

    let mut settings = Settings::of(queue, &group);
    let sees_group = cx.lists_group(queue.group.as_str());
    settings
        .redrive
        .take_if(|redrive| !sees_group && !cx.lists_topic(&redrive.topic));
    Ok(Description { settings, group })
}

impl Description {
    /// Returns the number of messages that are in flight, or are moving to the dead-letter queue.
    pub(crate) fn invisible(&self, queue: &Queue) -> u64 {
        let totals = work_of(queue, &self.group).map(WorkingOn::totals);
        let OpenRecords { out, dying, .. } = totals.unwrap_or_default();
        out + dying
    }

    /// Returns the number of messages that wait for a consumer.
    pub(crate) async fn visible(&self, service: &Service, queue: &Queue) -> ServiceResult<u64> {
        let lag = lag::in_topic(service, &queue.topic, &self.group).await?;
        Ok(lag.saturating_sub(self.invisible(queue)))
    }

    /// Returns the number of messages that are not due yet.
    pub(crate) async fn delayed(&self, service: &Service, queue: &Queue) -> ServiceResult<u64> {
        let summaries = survey_delayed(service, queue.topic.id).await?;
        Ok(summaries.iter().map(|summary| summary.count).sum())
    }
}

/// Returns the queues that the caller may see, and whose dead letters go to `target`.
pub(crate) async fn sources_of(
    service: &Service,
    cx: &Context,
    target: &Queue,
) -> ServiceResult<Vec<Queue>> {
    let queues = list(service, cx).await?;
    let descriptions = queues.iter().map(|queue| describe(service, cx, queue));
    let descriptions = concurrently(GROUPS_AT_ONCE, descriptions.collect::<Vec<_>>()).await;

    let mut sources = Vec::new();
    for (queue, description) in queues.into_iter().zip(descriptions) {
        let redrive = description?.settings.redrive;
        if redrive.is_some_and(|redrive| redrive.topic == target.name()) {
            sources.push(queue);
        }
    }
    Ok(sources)
}

/// Creates a queue whose settings are the defaults after `edit`. Succeeds without a change if the
/// queue exists, and `edit` would not change it.
///
/// # Errors
/// `TOPIC_EXISTS` if the queue has other settings, or if the name is that of an ordinary topic.
pub(crate) async fn create<E: From<ServiceError>>(
    service: &Service,
    cx: &Context,
    name: &str,
    edit: impl Fn(&mut Settings) -> Result<(), E>,
) -> Result<(), E> {
    may_manage(cx, "topic.create", name)?;
    let mut wanted = Settings::of_new_queue();
    edit(&mut wanted)?;
    wanted.fit_to_level(service).await;
    check(service, cx, name, &wanted).await?;

    let deadline = coordinator_deadline();
    while Instant::now() < deadline {
        let queue = find_or_begin(service, cx, name, &wanted, deadline).await?;
        if queue.sqs().deleted_before.is_some() {
            // The group has skipped the deleted queue's messages, so the topic can serve again.
            let patch = TopicPatch::default().with_retention_ms(Some(wanted.retention_ms));
            alter(
                service,
                cx,
                &queue,
                patch.with_sqs(Some(Some(wanted.pending().into()))),
                deadline,
            )
            .await?;
            continue;
        }
        if let Some(pending) = &queue.sqs().pending {
            finish(service, cx, &queue, pending, deadline).await?;
            continue;
        }

        let found = describe(service, cx, &queue).await?.settings;
        let mut edited = found.clone();
        edit(&mut edited)?;
        edited.sets_redrive = false;
        edited.keep_spelling_of(&found);
        if edited == found {
            return Ok(());
        }
        return Err(exists(format!("queue {name} exists with other attributes or tags")).into());
    }
    Err(contended(name).into())
}

/// Returns the queue of this name, after creating its topic if necessary.
async fn find_or_begin(
    service: &Service,
    cx: &Context,
    name: &str,
    wanted: &Settings,
    deadline: Instant,
) -> ServiceResult<Queue> {
    service.confirmed_image().await?;
    let topic = match service.topic(cx, name).await {
        Err(error) if error.code() == ProblemCode::TopicNotFound => {
            let request = TopicCreation::named(name)
                .with_value_format(Some(ValueFormat::Text))
                .with_max_record_bytes(Some(RECORD_BYTES_MAX))
                .with_retention_ms(wanted.retention_ms)
                .with_sqs(Some(wanted.pending().into()));
            match create_topic(service, cx, request, deadline).await {
                // A concurrent call has created it.
                Err(error) if error.code() != ProblemCode::TopicExists => return Err(error),
                Ok(_) | Err(_) => service.topic(cx, name).await?,
            }
        }
        found => found?,
    };

    Queue::of(topic).ok_or_else(|| {
        exists(format!(
            "topic {name} exists and is not a queue: choose another name, or make it one with \
             `pubsub topic alter {name} --sqs --value-format text`"
        ))
    })
}

/// Configures a new queue's group, and then shows the queue to clients.
async fn finish(
    service: &Service,
    cx: &Context,
    queue: &Queue,
    pending: &SqsPending,
    deadline: Instant,
) -> ServiceResult<()> {
    let mut request = queue_defaults(&queue.topic.name).into_request(queue.name().to_owned());
    request.ack_wait_ms = Some(pending.ack_wait_ms);
    request.max_attempts = Some(pending.max_attempts);
    request.dead_letter_topic = Some(pending.dead_letter_topic.clone());
    // The group may have kept these from a deleted topic of the same name.
    request.filter = Some(Vec::new());
    request.paused = Some(false);
    request.rate_limit = Some(0);
    request.max_in_flight_per_key = Some(0);
    configure(service, cx, queue.group.clone(), request).await?;

    let mut sqs = queue.sqs().clone();
    sqs.pending = None;
    sqs.created_ms = Some(crate::clock::trusted_ms());
    let patch = TopicPatch::default().with_sqs(Some(Some(sqs.into())));
    alter(service, cx, queue, patch, deadline).await.map(drop)
}

/// Applies `edit` to a queue's settings.
pub(crate) async fn change<E: From<ServiceError>>(
    service: &Service,
    cx: &Context,
    name: &str,
    edit: impl Fn(&mut Settings) -> Result<(), E>,
) -> Result<(), E> {
    may_manage(cx, "topic.alter", name)?;

    let deadline = coordinator_deadline();
    while Instant::now() < deadline {
        let queue = find_current(service, cx, name).await?;
        let group = service.find_group(&queue.group).await?;
        let found = Settings::of(&queue, &group.unwrap_or_default());
        let mut wanted = found.clone();
        edit(&mut wanted)?;
        wanted.fit_to_level(service).await;

        check(service, cx, name, &wanted).await?;
        if store(service, cx, &queue, &found, wanted, deadline).await? {
            return Ok(());
        }
    }
    Err(contended(name).into())
}

/// Stores the settings that differ from `found`. Returns `false` if those were outdated.
async fn store(
    service: &Service,
    cx: &Context,
    queue: &Queue,
    found: &Settings,
    mut wanted: Settings,
    deadline: Instant,
) -> ServiceResult<bool> {
    if wanted == *found {
        return Ok(true);
    }
    let retention_ms = Some(wanted.retention_ms).filter(|ms| *ms != found.retention_ms);
    if retention_ms.is_some() && !queue.owns_topic() {
        return Err(unsupported(format!(
            "CreateQueue did not create topic {}, so it may have other readers: change its \
             retention as for any topic",
            queue.name()
        )));
    }

    let mut request = WorkSettings::new(queue.name());
    request.ack_wait_ms = Some(wanted.ack_wait_ms).filter(|ms| *ms != found.ack_wait_ms);
    if wanted.sets_redrive {
        let group = wanted.of_group();
        request.max_attempts = Some(group.max_attempts);
        request.dead_letter_topic = Some(group.dead_letter_topic);
    }
    if request != WorkSettings::new(queue.name()) {
        configure(service, cx, queue.group.clone(), request).await?;
    }

    if queue.owns_topic() && wanted.sqs.tags == found.sqs.tags {
        wanted.sqs.modified_ms = Some(crate::clock::trusted_ms());
    }
    let patch = TopicPatch::default()
        .with_sqs(Some(Some(wanted.sqs.into())))
        .with_retention_ms(retention_ms);
    alter(service, cx, queue, patch, deadline).await
}

/// Checks settings before any part of them is stored.
async fn check(
    service: &Service,
    cx: &Context,
    name: &str,
    wanted: &Settings,
) -> ServiceResult<()> {
    let invalid = |msg: String| Err(ServiceError::new(ProblemCode::ValidationFailed, msg));
    if let Some(fault) = wanted.sqs.fault(name) {
        return invalid(fault);
    }

    let Some(Redrive { topic, .. }) = wanted.redrive.as_ref().filter(|_| wanted.sets_redrive)
    else {
        return Ok(());
    };
    cx.may_publish(topic)?;
    cx.may_consume(name, Some(&groups::group_id(name.to_owned())?))?;
    if topic == name {
        return invalid("a queue cannot be its own dead-letter queue".to_owned());
    }
    let Some(target) = Queue::in_image(&*service.confirmed_image().await?, topic) else {
        return invalid(format!("the dead-letter queue {topic} does not exist"));
    };
    if target.topic.entry.config.validation == Validation::Enforce {
        return invalid(format!(
            "queue {topic} enforces validation, so it takes no dead letters"
        ));
    }
    let policy = target.sqs().redrive_allow_policy.as_ref();
    let allowed = policy.and_then(|policy| policy.sources.as_ref());
    if allowed.is_some_and(|sources| sources.iter().all(|it| it.topic != name)) {
        return invalid(format!(
            "the RedriveAllowPolicy of queue {topic} does not allow this queue as a source"
        ));
    }
    if is_fifo(topic) != is_fifo(name) {
        return invalid("a dead-letter queue must be FIFO exactly if its source is".to_owned());
    }
    Ok(())
}

/// Alters a queue's topic. Returns `false` if the queue has changed since it was looked up.
pub(super) async fn alter(
    service: &Service,
    cx: &Context,
    queue: &Queue,
    settings: TopicPatch,
    deadline: Instant,
) -> ServiceResult<bool> {
    let alter = TopicChange::Alter {
        settings,
        take_ownership: false,
    };
    let change = Change::topic(queue.topic.name.clone(), None, alter).with(Extras {
        only_queue: Some((queue.topic.id, queue.sqs().clone().into())),
        ..Extras::default()
    });
    match admin::change(service, cx, change, deadline).await {
        Err(error) if error.code() == ProblemCode::Conflict => {
            let image = service.confirmed_image().await?;
            let current = image.topics.get(&queue.topic.id);
            let is_same = current.is_some_and(|it| it.config.sqs == queue.topic.entry.config.sqs);
            if is_same { Err(error) } else { Ok(false) }
        }
        outcome => outcome.map(|_| true),
    }
}

/// Requires `manage` on both the topic and the group, so that no call stops halfway for lack of one.
pub(super) fn may_manage(cx: &Context, action: &str, name: &str) -> ServiceResult<()> {
    let allowed = cx
        .may_manage_topic(name)
        .and_then(|()| cx.may_manage_group(name));
    cx.audit_if_forbidden(action, name, allowed)
}

fn exists(detail: String) -> ServiceError {
    ServiceError::new(ProblemCode::TopicExists, detail)
}

fn unsupported(detail: String) -> ServiceError {
    ServiceError::new(ProblemCode::Unsupported, detail)
}

pub(super) fn contended(name: &str) -> ServiceError {
    unavailable(format!(
        "other requests are changing queue {name}; try again"
    ))
}
