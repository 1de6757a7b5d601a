//! The attributes `RedrivePolicy` and `RedriveAllowPolicy`. Their ARNs read back as they were set,
//! because Terraform waits for that.

use super::SqsCall;
use super::account::Account;
use super::fault::{Fault, Kind, Outcome};
use crate::service::queue::sqs::admin::{Redrive, Settings};
use pubsub_core::limits::WORK_ATTEMPTS_MAX;
use pubsub_core::wire::sqs::{REDRIVE_SOURCES_MAX, SqsRedriveAllowPolicy, SqsSource};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

const RECEIVES_DEFAULT: u32 = 10;

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RedrivePolicy {
    dead_letter_target_arn: String,
    /// A number, or a string that holds one.
    max_receive_count: Option<Value>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct RedriveAllowPolicy {
    redrive_permission: Permission,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    source_queue_arns: Vec<String>,
}

#[derive(Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
enum Permission {
    AllowAll,
    DenyAll,
    ByQueue,
}

impl SqsCall<'_> {
    pub(super) fn set_redrive_policy(&self, text: &str, settings: &mut Settings) -> Outcome<()> {
        settings.sets_redrive = true;
        settings.redrive = None;
        settings.sqs.dead_letter_arn = None;
        if is_removal(text) {
            return Ok(());
        }

        super::check_elements(text.as_bytes())?;
        let invalid = |why: String| invalid("RedrivePolicy", &why);
        let policy: RedrivePolicy =
            serde_json::from_str(text).map_err(|it| invalid(it.to_string()))?;
        let count = match policy.max_receive_count {
            None => Some(RECEIVES_DEFAULT),
            Some(Value::String(text)) => text.parse().ok(),
            Some(other) => serde_json::from_value(other).ok(),
        };
        let max_attempts = count
            .filter(|count| (1..=WORK_ATTEMPTS_MAX).contains(count))
            .ok_or_else(|| {
                invalid(format!(
                    "maxReceiveCount must be from 1 to {WORK_ATTEMPTS_MAX}"
                ))
            })?;

        let arn = policy.dead_letter_target_arn;
        let topic = self.topic_of_arn(&arn).map_err(|it| invalid(it.message))?;
        settings.sqs.dead_letter_arn = Some(arn).filter(|it| *it != self.own_account().arn(&topic));
        settings.redrive = Some(Redrive {
            topic,
            max_attempts,
        });
        Ok(())
    }

    pub(super) fn redrive_policy(&self, account: &Account, settings: &Settings) -> Option<String> {
        let redrive = settings.redrive.as_ref()?;

        // Another protocol may have changed the target, and the ARN may be from another account.
        let is_target = |arn: &String| self.topic_of_arn(arn).is_ok_and(|it| it == redrive.topic);
        let given = settings.sqs.dead_letter_arn.clone().filter(is_target);
        let arn = given.unwrap_or_else(|| account.arn(&redrive.topic));
        Some(
            json!({"deadLetterTargetArn": arn, "maxReceiveCount": redrive.max_attempts})
                .to_string(),
        )
    }

    pub(super) fn parse_allow_policy(&self, text: &str) -> Outcome<Option<SqsRedriveAllowPolicy>> {
        if is_removal(text) {
            return Ok(None);
        }

        super::check_elements(text.as_bytes())?;
        let invalid = |why: String| invalid("RedriveAllowPolicy", &why);
        let policy: RedriveAllowPolicy =
            serde_json::from_str(text).map_err(|it| invalid(it.to_string()))?;
        let counts = match policy.redrive_permission {
            Permission::ByQueue => 1..=REDRIVE_SOURCES_MAX,
            Permission::AllowAll | Permission::DenyAll => 0..=0,
        };
        if !counts.contains(&policy.source_queue_arns.len()) {
            return Err(invalid(format!(
                "only byQueue has sourceQueueArns, and it needs 1 to {REDRIVE_SOURCES_MAX}"
            )));
        }

        let mut sources = Vec::new();
        for arn in policy.source_queue_arns {
            let mut source = SqsSource::default();
            source.topic = self.topic_of_arn(&arn).map_err(|it| invalid(it.message))?;
            source.arn = arn;
            sources.push(source);
        }
        let mut parsed = SqsRedriveAllowPolicy::default();
        parsed.sources = (policy.redrive_permission != Permission::AllowAll).then_some(sources);
        Ok(Some(parsed))
    }
}

pub(super) fn allow_policy_text(policy: &SqsRedriveAllowPolicy) -> String {
    let arns = policy.sources.iter().flatten().map(|it| it.arn.clone());
    let policy = RedriveAllowPolicy {
        redrive_permission: match policy.sources.as_deref() {
            None => Permission::AllowAll,
            Some([]) => Permission::DenyAll,
            Some(_) => Permission::ByQueue,
        },
        source_queue_arns: arns.collect(),
    };
    serde_json::to_string(&policy).expect("plain data")
}

fn is_removal(text: &str) -> bool {
    text.is_empty() || text == "{}"
}

fn invalid(attribute: &str, why: &str) -> Fault {
    Kind::InvalidParameterValue.because(format!("invalid value for {attribute}: {why}"))
}
