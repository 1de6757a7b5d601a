//! Checks values against their topic's format and schema, at the broker that receives them. The
//! rule is in [`pubsub_core::validation`].

use crate::cooldown::Cooldown;
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::{ServiceError, ServiceResult, internal};
use crate::service::topics::Topic;
use pubsub_core::control::image::TopicConfig;
use pubsub_core::ids::{Offset, TopicId, TopicName};
use pubsub_core::record::{Batch, BatchError};
use pubsub_core::validation::{CompiledSchema, Findings, Rules, Violation};
use pubsub_core::wire::formats::{Schema, Validation};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{OwnedMutexGuard, Semaphore};

/// The memory for validations that run on their own threads, in bytes.
const POOL_BYTES: u32 = 64 << 20;
/// The least and the most that one of them takes, so that 2 to 16 run at once.
const SHARE_BYTES: (u32, u32) = (POOL_BYTES / 16, POOL_BYTES / 2);
/// The memory that parsing takes for each byte of a value.
const PARSED_BYTES_PER_BYTE: usize = 32;
/// Up to this [cost](Rules::cost), waking a thread would take longer than the validation.
const INLINE_COST_MAX: usize = 256 << 10;
/// The memory for compiled schemas, in bytes. Those that were not used for longest are dropped.
const CACHE_BYTES_MAX: usize = 32 << 20;
/// The memory that a cached topic takes besides its schema, in bytes.
const CACHE_ENTRY_BYTES: usize = 1 << 10;

/// What all validations of a broker share.
pub(in crate::service) struct Validator {
    pool: Arc<Semaphore>,
    cache: Mutex<Cache>,
    warnings: Cooldown,
}

#[derive(Default)]
struct Cache {
    topics: HashMap<TopicId, Cached>,
    uses: u64,
}

#[derive(Default)]
struct Cached {
    schema: Option<(Schema, Arc<CompiledSchema>)>,
    /// A topic uses one thread at a time, so that a slow schema leaves the pool to other topics.
    turn: Arc<tokio::sync::Mutex<()>>,
    last_use: u64,
}

/// The first invalid record of a publish.
#[derive(Clone, Debug)]
pub(crate) struct Invalid {
    pub(crate) index: usize,
    pub(crate) violation: Violation,
    /// Whether the topic rejects the publish, rather than reporting the record.
    pub(crate) is_rejected: bool,
}

/// Values that can be checked on another thread.
pub(crate) enum Values {
    /// The values of a batch, with their approximate uncompressed size.
    Batch(Batch, usize),
    /// The bytes of each value, or `None` for a tombstone.
    Listed(Vec<Option<bytes::Bytes>>),
}

impl Values {
    fn bytes(&self) -> usize {
        match self {
            Self::Batch(_, bytes) => *bytes,
            Self::Listed(values) => values.iter().flatten().map(|value| value.len()).sum(),
        }
    }

    /// Skips the remaining values once the request is gone.
    fn check(
        &self,
        rules: &Rules,
        explained_max: usize,
        is_abandoned: impl Fn() -> bool,
    ) -> Result<Findings, BatchError> {
        let mut findings = Findings::default();
        let mut check = |value: Option<&[u8]>| {
            if !is_abandoned() {
                rules.check(value, &mut findings, explained_max);
            }
        };
        match self {
            Self::Batch(batch, _) => batch.each_value(check)?,
            Self::Listed(values) => values.iter().for_each(|value| check(value.as_deref())),
        }
        Ok(findings)
    }
}

/// Returns whether a topic's values are checked.
pub(crate) fn is_validated(topic: &Topic) -> bool {
    topic.entry.config.validation != Validation::Off
}

/// Returns a warning for someone who has just set a schema, if it has no effect.
pub(crate) fn schema_warning(config: &TopicConfig) -> Option<String> {
    let is_unused = config.schema().is_some() && config.validation() == Validation::Off;
    is_unused.then(|| {
        "the schema has no effect while validation is off: set it to report or enforce".to_owned()
    })
}

/// Checks values that are about to be published, and returns the first invalid one.
///
/// # Errors
/// As [`findings`].
pub(crate) async fn first_invalid(
    service: &Service,
    cx: &Context,
    topic: &Topic,
    values: Values,
) -> ServiceResult<Option<Invalid>> {
    let first = findings(service, cx, topic, values, 1)
        .await?
        .explained
        .pop();
    Ok(first.map(|(index, violation)| Invalid {
        index,
        violation,
        is_rejected: topic.entry.config.validation == Validation::Enforce,
    }))
}

/// Checks values that are about to be published, and counts the invalid ones in a metric.
///
/// # Errors
/// 401 or 403 unless the caller may publish.
///
/// # Cancel safety
/// A validation that has begun ends with its current value, and keeps its share of the pool until then.
pub(in crate::service) async fn findings(
    service: &Service,
    cx: &Context,
    topic: &Topic,
    values: Values,
    explained_max: usize,
) -> ServiceResult<Findings> {
    cx.may_publish(topic.name.as_str())?;
    let validator = &service.validator;
    let rules = validator.rules(topic).await?;

    let bytes = values.bytes();
    let checked = if rules.cost(bytes) <= INLINE_COST_MAX {
        values.check(&rules, explained_max, || false)
    } else {
        let turn = validator.turn(topic.id).await;
        let waiting = Arc::new(());
        let caller = Arc::downgrade(&waiting);
        let check = move || values.check(&rules, explained_max, || caller.strong_count() == 0);
        let memory = bytes.saturating_mul(PARSED_BYTES_PER_BYTE);
        validator.run(memory, Some(turn), check).await?
    };

    let findings = checked.map_err(|error| internal("validate records", &error))?;
    if findings.invalid > 0 {
        let mode = topic.entry.config.validation;
        let metrics = &service.metrics.validation;
        metrics.count(topic.name.as_str(), mode, findings.invalid);
    }
    Ok(findings)
}

/// Logs an invalid record that was stored. `place` is its partition and offset, which a delayed
/// record does not have yet.
pub(crate) fn report(
    service: &Service,
    topic: &TopicName,
    violation: &Violation,
    place: Option<(u32, Offset)>,
) {
    if service.validator.warnings.start(topic.as_str()) {
        let (partition, offset) = place.unzip();
        let Violation { path, reason } = violation;
        tracing::warn!(%topic, partition, offset, ?path, ?reason, "an invalid record was stored");
    }
}

/// Checks that a topic can be given this schema.
///
/// # Errors
/// 422 with the reason.
pub(in crate::service) async fn check_schema(
    service: &Service,
    schema: &Schema,
) -> ServiceResult<()> {
    let compiled = service
        .validator
        .compile(schema, CompiledSchema::new)
        .await?;
    compiled.map(drop).map_err(|reason| {
        let msg = format!("the schema cannot be used: {reason}");
        ServiceError::field("value_error", &["body", "schema"], msg)
    })
}

impl Validator {
    pub(in crate::service) fn new() -> Self {
        Self {
            pool: Arc::new(Semaphore::new(POOL_BYTES as usize)),
            cache: Mutex::default(),
            warnings: Cooldown::for_log(),
        }
    }

    async fn rules(&self, topic: &Topic) -> ServiceResult<Rules> {
        let config = &topic.entry.config;
        let format = config.value_format;
        let Some(schema) = &config.schema else {
            return Ok(Rules {
                format,
                schema: None,
            });
        };

        let cached = self.cache().compiled(topic.id, schema);
        let compiled = match cached {
            Some(compiled) => compiled,
            None => Box::pin(self.load(topic.id, schema)).await?,
        };
        Ok(Rules {
            format,
            schema: Some(compiled),
        })
    }

    /// Compiles a topic's schema, unless a concurrent publish does so first.
    async fn load(&self, topic: TopicId, schema: &Schema) -> ServiceResult<Arc<CompiledSchema>> {
        let _turn = self.turn(topic).await;
        if let Some(compiled) = self.cache().compiled(topic, schema) {
            return Ok(compiled);
        }

        let compiled = Arc::new(self.compile(schema, CompiledSchema::stored).await?);

        let mut cache = self.cache();
        cache.entry(topic).schema = Some((schema.clone(), Arc::clone(&compiled)));
        cache.trim();
        Ok(compiled)
    }

    async fn compile<T: Send + 'static>(
        &self,
        schema: &Schema,
        compile: fn(&Schema) -> T,
    ) -> ServiceResult<T> {
        let schema = schema.clone();
        self.run(usize::MAX, None, move || compile(&schema)).await
    }

    async fn turn(&self, topic: TopicId) -> OwnedMutexGuard<()> {
        let turn = Arc::clone(&self.cache().entry(topic).turn);
        turn.lock_owned().await
    }

    /// Runs `work` on a thread of its own, once the pool has about `bytes` of memory for it.
    async fn run<T: Send + 'static>(
        &self,
        bytes: usize,
        turn: Option<OwnedMutexGuard<()>>,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> ServiceResult<T> {
        let (least, most) = SHARE_BYTES;
        let share = u32::try_from(bytes).unwrap_or(most).clamp(least, most);
        let permit = Arc::clone(&self.pool).acquire_many_owned(share).await;

        let running = tokio::task::spawn_blocking(move || {
            let _held = (permit, turn);
            work()
        });
        running
            .await
            .map_err(|error| internal("validate records", &error))
    }

    fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Cache {
    fn compiled(&mut self, topic: TopicId, schema: &Schema) -> Option<Arc<CompiledSchema>> {
        let (source, compiled) = self.entry(topic).schema.as_ref()?;
        (source == schema).then(|| Arc::clone(compiled))
    }

    fn entry(&mut self, topic: TopicId) -> &mut Cached {
        if !self.topics.contains_key(&topic) {
            self.trim();
        }
        self.uses += 1;
        let cached = self.topics.entry(topic).or_default();
        cached.last_use = self.uses;
        cached
    }

    fn trim(&mut self) {
        let mut bytes: usize = self.topics.values().map(Cached::bytes).sum();
        while bytes > CACHE_BYTES_MAX
            && let Some((&idlest, _)) = self.topics.iter().min_by_key(|(_, it)| it.last_use)
        {
            bytes -= self.topics.remove(&idlest).map_or(0, |it| it.bytes());
        }
    }
}

impl Cached {
    fn bytes(&self) -> usize {
        CACHE_ENTRY_BYTES + self.schema.as_ref().map_or(0, |(_, it)| it.bytes())
    }
}
