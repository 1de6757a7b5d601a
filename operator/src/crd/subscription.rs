//! The `Subscription` resource: a group's work queue settings for a topic, and its progress.

#![allow(clippy::duplicated_attributes, reason = "columns are alike")]

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{Condition, Time};
use kube::{CustomResource, KubeSchema};
use pubsub_core::amount;
use pubsub_core::group::work;
use pubsub_core::wire::work::{BeginAt, DeadLetterMode, Multiplier, WorkSettings};
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};

/// How the workers of a group take records of a topic.
#[derive(CustomResource, KubeSchema, Clone, Debug, PartialEq, Serialize, Deserialize)]
#[kube(
    group = "pubsub.dev",
    version = "v1alpha1",
    kind = "Subscription",
    plural = "subscriptions",
    shortname = "pss",
    category = "pubsub",
    namespaced,
    status = "SubscriptionStatus",
    derive = "PartialEq",
    doc = "Work queue settings of a consumer group for one topic. Groups also work without a Subscription. Its status shows the group's progress.",
    printcolumn(name = "Topic", type_ = "string", json_path = ".spec.topic"),
    printcolumn(
        name = "Unfinished",
        type_ = "integer",
        json_path = ".status.unfinished"
    ),
    printcolumn(name = "Out", type_ = "integer", json_path = ".status.out"),
    printcolumn(name = "Retries", type_ = "integer", json_path = ".status.retries"),
    printcolumn(name = "Blocked", type_ = "string", json_path = ".status.blocked"),
    printcolumn(
        name = "Ready",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].status"#
    ),
    printcolumn(
        name = "Reason",
        type_ = "string",
        json_path = r#".status.conditions[?(@.type=="Ready")].reason"#
    ),
    printcolumn(
        name = "Age",
        type_ = "date",
        json_path = ".metadata.creationTimestamp"
    ),
    printcolumn(
        name = "Group",
        type_ = "string",
        json_path = ".status.group",
        priority = 1
    ),
    printcolumn(
        name = "Paused",
        type_ = "boolean",
        json_path = ".status.paused",
        priority = 1
    ),
    printcolumn(
        name = "Waiting",
        type_ = "integer",
        json_path = ".status.waitingWorkers",
        priority = 1
    ),
    printcolumn(
        name = "Dead-Letters",
        type_ = "string",
        json_path = ".status.deadLetterTopicName",
        priority = 1
    ),
    printcolumn(name = "Observed", type_ = "date", json_path = ".status.lastObserved")
)]
#[serde(rename_all = "camelCase")]
#[x_kube(
    validation = Rule::new("!has(self.deadLetterTopic) || has(self.topicNamespace) || self.deadLetterTopic != self.topic")
        .message("deadLetterTopic must be another Topic: the group would receive its own dead letters"),
    validation = Rule::new("!(self.topic.contains('*') || self.topic.contains(',')) || !(has(self.topicNamespace) || has(self.deadLetterRetention))")
        .message("a pattern or a list of topics cannot be combined with topicNamespace or deadLetterRetention"),
)]
pub struct SubscriptionSpec {
    /// Name of the Topic whose records the workers process, or a comma-separated list of such names and of patterns, such as urgent,orders.*. A pattern matches the names of topics on the brokers, in a tenant after its prefix. Topics that match later get the settings before their first job.
    #[schemars(length(min = 1, max = 1024))]
    pub topic: String,
    /// Namespace of that Topic, if it is not this one. Only a tenant can set it, and only for a topic that a grant lets it read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "super::namespace_schema")]
    pub topic_namespace: Option<String>,
    /// Name of the consumer group. Defaults to the name of this object. In a tenant it gets the tenant's prefix, and status.group shows the full name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "group_schema")]
    #[x_kube(validation = Rule::new("size(bytes(self)) <= 255").message("use 255 bytes at most"))]
    pub group: Option<String>,
    /// Number of failed attempts after which a record is dead-lettered. 0 means no limit.
    #[serde(default = "max_attempts")]
    #[schemars(range(max = 1000))]
    pub max_attempts: u32,
    /// Visibility timeout: a record that is not acknowledged or extended within this time is redelivered. From 1s to 12h, for example 30s or 1h30m.
    #[serde(default = "ack_wait")]
    #[schemars(schema_with = "duration_schema")]
    #[x_kube(
        validation = Rule::new("duration(self) >= duration('1s') && duration(self) <= duration('12h')")
            .message("use 1s to 12h")
    )]
    pub ack_wait: String,
    /// Name of the Topic in this namespace that receives dead letters. By default the brokers create one: the name of the topic followed by .dead.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(min = 1, max = 253))]
    pub dead_letter_topic: Option<String>,
    /// Retention time of the default dead-letter topic, for example 336h; 0s keeps pending dead letters forever. It applies to all groups that use that topic. If omitted, the retention is left unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(schema_with = "duration_schema")]
    pub dead_letter_retention: Option<String>,
    /// Whether records with the same key are processed one at a time, in order.
    #[serde(default = "ordered")]
    pub ordered: bool,
    /// Only records that match all of these conditions are delivered. The others count as acknowledged.
    #[serde(default)]
    #[schemars(length(max = 16))]
    pub filter: Vec<FilterCondition>,
    /// Where the group starts if it has never consumed the topic.
    #[serde(default)]
    pub from: Start,
    /// Whose dead letters the group receives: own, or all for a group that monitors a dead-letter topic.
    #[serde(default)]
    pub dead_letters: DeadLetters,
    /// Whether delivery is paused. If omitted, the operator leaves that to pubsub group pause and pubsub group resume.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
    /// The most records that may be in flight, over all workers and partitions. 0 means no limit.
    #[serde(default)]
    #[schemars(range(max = 2_147_483_647))]
    pub max_in_flight: u32,
    /// With ordered set to false: the most records of one key that may be in flight. 0 means no limit.
    #[serde(default)]
    #[schemars(range(max = 2_147_483_647))]
    pub max_in_flight_per_key: u32,
    /// Whether keys take turns, so that one key's backlog does not delay the others.
    #[serde(default)]
    pub fair: bool,
    /// Delay after a record's first failed attempt, from 0s to 24h.
    #[serde(default = "backoff_initial")]
    #[schemars(schema_with = "duration_schema")]
    #[x_kube(validation = Rule::new("duration(self) <= duration('24h')").message("use 24h at most"))]
    pub backoff_initial: String,
    /// Each further failure multiplies the delay by this number.
    #[serde(default = "backoff_multiplier")]
    #[schemars(range(min = 1, max = 100))]
    pub backoff_multiplier: f64,
    /// Longest delay between attempts, from 0s to 24h. It also limits the first delay.
    #[serde(default = "backoff_max")]
    #[schemars(schema_with = "duration_schema")]
    #[x_kube(validation = Rule::new("duration(self) <= duration('24h')").message("use 24h at most"))]
    pub backoff_max: String,
    /// Each backoff delay is shortened by a random part of up to this percentage.
    #[serde(default)]
    #[schemars(range(max = 100))]
    pub backoff_jitter_percent: u32,
    /// Deliveries per ratePeriod, over all workers and partitions. 0 means no limit.
    #[serde(default)]
    #[schemars(range(max = 1_000_000))]
    pub rate_limit: u32,
    /// Period of rateLimit, from 1ms to 24h. Deliveries are spread evenly over it.
    #[serde(default = "rate_period")]
    #[schemars(schema_with = "duration_schema")]
    #[x_kube(
        validation = Rule::new("duration(self) >= duration('1ms') && duration(self) <= duration('24h')")
            .message("use 1ms to 24h")
    )]
    pub rate_period: String,
    /// Whether a change may skip unfinished jobs or delete pending dead letters, as a narrower filter can. Otherwise it is held. Remove this again after the change.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_loss: bool,
}

impl SubscriptionSpec {
    /// Converts the settings that name no other object, or says which one is invalid.
    pub(crate) fn settings(&self, topic: String) -> Result<WorkSettings, String> {
        let multiplier = Multiplier::try_from(self.backoff_multiplier)
            .map_err(|error| format!("backoffMultiplier: {error}"))?;
        let condition = |it: FilterCondition| work::Condition {
            header: it.header,
            equals: it.equals,
            prefix: it.prefix,
        };

        let mut settings = WorkSettings::new(topic);
        settings.max_attempts = Some(self.max_attempts);
        settings.ack_wait_ms = Some(duration_ms("ackWait", &self.ack_wait)?);
        settings.ordered = Some(self.ordered);
        settings.filter = Some(self.filter.iter().cloned().map(condition).collect());
        settings.from = Some(self.from.into());
        settings.dead_letters = Some(match self.dead_letters {
            DeadLetters::Own => DeadLetterMode::Own,
            DeadLetters::All => DeadLetterMode::All,
        });
        settings.max_in_flight = Some(self.max_in_flight);
        settings.max_in_flight_per_key = Some(self.max_in_flight_per_key);
        settings.fair = Some(self.fair);
        settings.backoff_initial_ms = Some(delay_ms("backoffInitial", &self.backoff_initial)?);
        settings.backoff_multiplier = Some(multiplier);
        settings.backoff_max_ms = Some(delay_ms("backoffMax", &self.backoff_max)?);
        settings.backoff_jitter_percent = Some(self.backoff_jitter_percent);
        settings.rate_limit = Some(self.rate_limit);
        settings.rate_period_ms = Some(delay_ms("ratePeriod", &self.rate_period)?);
        Ok(settings)
    }
}

/// Parses the duration in a field. A few invalid ones, such as `0s1ms`, pass the CRD's schema.
fn duration_ms(field: &str, text: &str) -> Result<u64, String> {
    amount::milliseconds(text)
        .ok_or_else(|| format!("{field} {text:?} is not a valid duration; use a value such as 30s"))
}

/// Like [`duration_ms`], but accepts zero.
pub(crate) fn delay_ms(field: &str, text: &str) -> Result<u64, String> {
    if text.starts_with('0') && text.chars().all(|c| "0hms".contains(c)) {
        return Ok(0);
    }
    duration_ms(field, text)
}

/// Whose dead letters a group receives.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum DeadLetters {
    /// Only its own.
    #[default]
    Own,
    /// Those of every group.
    All,
}

fn max_attempts() -> u32 {
    10
}

fn ack_wait() -> String {
    "30s".to_owned()
}

fn backoff_initial() -> String {
    "1s".to_owned()
}

fn backoff_multiplier() -> f64 {
    4.0
}

fn backoff_max() -> String {
    "10m".to_owned()
}

fn rate_period() -> String {
    "1s".to_owned()
}

fn ordered() -> bool {
    true
}

impl Subscription {
    /// Returns the group's name without a tenant's prefix.
    pub fn group(&self) -> &str {
        self.spec
            .group
            .as_deref()
            .or(self.metadata.name.as_deref())
            .unwrap_or_default()
    }
}

/// A condition on the key of a record, or on one of its headers.
#[derive(KubeSchema, Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[x_kube(validation = Rule::new("has(self.equals) != has(self.prefix)").message("give either equals or prefix"))]
pub struct FilterCondition {
    /// Name of the header. If omitted, the condition applies to the key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub header: Option<String>,
    /// The value must equal this text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub equals: Option<String>,
    /// The value must start with this text.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
}

/// Where a group begins.
#[derive(JsonSchema, Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Start {
    /// With the oldest record.
    #[default]
    Earliest,
    /// With the next one.
    Latest,
}

impl From<Start> for BeginAt {
    fn from(start: Start) -> Self {
        match start {
            Start::Earliest => Self::Earliest,
            Start::Latest => Self::Latest,
        }
    }
}

/// Progress of the group, as last reported by the brokers.
#[derive(KubeSchema, Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct SubscriptionStatus {
    /// Generation of the object that this status describes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub observed_generation: Option<i64>,
    /// When the operator last read this status from the brokers. Updated at least every five minutes while the operator runs and the brokers respond.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_observed: Option<Time>,
    /// Name of the consumer group on the brokers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group: Option<String>,
    /// The tenant's prefix that the group was given. The group keeps it even if the tenant changes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub group_prefix: Option<String>,
    /// Name of the topic on the brokers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub topic_name: Option<String>,
    /// Name of the dead-letter topic on the brokers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub dead_letter_topic_name: Option<String>,
    /// Number of unfinished jobs, which is the lag of the group. Like all counts, it is updated periodically, and omitted while it is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unfinished: Option<i64>,
    /// True while delivery is paused, whether by the spec or by pubsub group pause.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub paused: Option<bool>,
    /// What holds back jobs, if anything does, for example open_jobs or rate_limit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked: Option<String>,
    /// Explains why jobs are held back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blocked_message: Option<String>,
    /// Settings that do not have the effect that they suggest.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// Records that are in flight with workers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub out: Option<i64>,
    /// Records that failed and are waiting for a retry.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retries: Option<i64>,
    /// Workers that are waiting for a record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waiting_workers: Option<i64>,
    /// Records that the filter has skipped, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub filtered: Option<i64>,
    /// Dead letters of other groups that were skipped, if any. Set deadLetters to all to receive them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub skipped_dead_letters: Option<i64>,
    /// Ready: whether the settings of the group match the spec.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[x_kube(merge_strategy = ListMerge::Map(vec!["type".to_owned()]))]
    pub conditions: Vec<Condition>,
}

fn group_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "string", "minLength": 1, "maxLength": 255, "pattern": r"^[^\p{Cc}]+$"})
}

fn duration_schema(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "string", "maxLength": 32, "pattern": "^([0-9]{1,9}(h|m|s|ms))+$"})
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use kube::CustomResourceExt;
    use pubsub_core::amount::milliseconds;
    use pubsub_core::group::work::Settings;
    use pubsub_core::limits::{
        GROUP_NAME_BYTES_MAX, WORK_ACK_WAIT_MS, WORK_ATTEMPTS_MAX, WORK_CONDITIONS_MAX,
        WORK_RATE_LIMIT_MAX,
    };
    use serde_json::{Value, json};

    fn fields() -> Value {
        let definition = serde_json::to_value(Subscription::crd()).unwrap();
        let schema = &definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"];
        schema["properties"]["spec"]["properties"].clone()
    }

    #[test]
    fn what_is_left_out_is_what_brokers_do_by_themselves() {
        let spec: SubscriptionSpec = serde_json::from_value(json!({"topic": "orders"})).unwrap();
        let usual = Settings::default();
        assert_eq!(spec.max_attempts, usual.max_attempts);
        assert_eq!(milliseconds(&spec.ack_wait), Some(usual.ack_wait_ms));
        assert_eq!(
            (spec.ordered, spec.filter.len()),
            (usual.ordered, usual.filter.len())
        );
        assert_eq!(spec.from == Start::Latest, usual.from_end);
        let fields = fields();
        let expected = [
            ("maxAttempts", json!(10)),
            ("ackWait", json!("30s")),
            ("ordered", json!(true)),
            ("filter", json!([])),
            ("from", json!("earliest")),
        ];
        for (field, default) in expected {
            assert_eq!(fields[field]["default"], default, "{field}");
        }
    }

    #[test]
    fn the_bounds_are_those_of_the_brokers() {
        let fields = fields();
        assert_eq!(
            fields["maxAttempts"]["maximum"].as_f64(),
            Some(f64::from(WORK_ATTEMPTS_MAX))
        );
        assert_eq!(
            fields["rateLimit"]["maximum"].as_f64(),
            Some(f64::from(WORK_RATE_LIMIT_MAX))
        );
        assert_eq!(fields["filter"]["maxItems"], WORK_CONDITIONS_MAX);
        assert_eq!(fields["group"]["maxLength"], GROUP_NAME_BYTES_MAX);
        let rule = fields["ackWait"]["x-kubernetes-validations"][0]["rule"]
            .as_str()
            .unwrap()
            .to_owned();
        let bounds: Vec<_> = rule
            .split('\'')
            .skip(1)
            .step_by(2)
            .map(milliseconds)
            .collect();
        assert_eq!(
            bounds,
            [Some(WORK_ACK_WAIT_MS.0), Some(WORK_ACK_WAIT_MS.1)],
            "{rule}"
        );
    }
}
