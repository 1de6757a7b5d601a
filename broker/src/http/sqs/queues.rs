//! The actions on queues.

use super::account::Account;
use super::fault::{Kind, Outcome};
use super::{SqsCall, required, respond, respond_empty, within};
use crate::service::queue::sqs::admin::{self, Settings};
use crate::service::queue::sqs::{self, Queue, deletion};
use axum::response::Response;
use pubsub_core::wire::sqs::is_fifo;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use std::collections::BTreeMap;

const NAME_BYTES_MAX: usize = 80;
const PAGE_MAX: u32 = 1_000;

type Texts = BTreeMap<String, String>;

/// The parameters of all these actions.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Input {
    queue_url: Option<String>,
    queue_name: Option<String>,
    #[serde(rename = "QueueOwnerAWSAccountId")]
    account: Option<String>,
    attributes: Option<Texts>,
    attribute_names: Option<Vec<String>>,
    /// `CreateQueue` spells this in lower case.
    #[serde(alias = "tags")]
    tags: Option<Texts>,
    tag_keys: Option<Vec<String>>,
    queue_name_prefix: Option<String>,
    max_results: Option<i64>,
    next_token: Option<String>,
}

impl SqsCall<'_> {
    pub(super) async fn run_on_queues(&self, action: &str) -> Outcome<Response> {
        let input: Input = self.input()?;
        let (app, cx) = (self.app, self.cx());

        match action {
            "CreateQueue" => return self.create_queue(&input).await,
            "GetQueueUrl" => return self.queue_url(&input).await,
            "ListQueues" => return self.list_queues(&input).await,
            "ListDeadLetterSourceQueues" => return self.list_sources(&input).await,
            "GetQueueAttributes" => return self.queue_attributes(&input).await,
            "StartMessageMoveTask" => return self.start_move(self.input()?).await,
            "CancelMessageMoveTask" => return self.cancel_move(self.input()?).await,
            "ListMessageMoveTasks" => return self.list_moves(self.input()?).await,
            "ListQueueTags" => {
                let (_, queue) = self.current_queue(&input).await?;
                return respond_if_any("Tags", &queue.sqs().tags);
            }

            "SetQueueAttributes" => {
                let topic = self.named_topic(&input)?;
                let attributes = required("Attributes", &input.attributes)?;
                let edit = |it: &mut Settings| self.set_attributes(&topic, attributes, it);
                admin::change(app, cx, &topic, edit).await?;
            }
            "TagQueue" => {
                let tags = input.tags.clone().filter(|tags| !tags.is_empty());
                let tags = required("Tags", &tags)?;
                self.change_tags(&input, |all| all.extend(tags.clone()))
                    .await?;
            }
            "UntagQueue" => {
                let names = input.tag_keys.clone().filter(|names| !names.is_empty());
                let names = required("TagKeys", &names)?;
                self.change_tags(&input, |all| all.retain(|it, _| !names.contains(it)))
                    .await?;
            }
            "PurgeQueue" => deletion::purge(app, cx, &self.named_topic(&input)?).await?,
            "DeleteQueue" => deletion::delete(app, cx, &self.named_topic(&input)?).await?,

            "AddPermission" | "RemovePermission" => {
                self.current_queue(&input).await?;
                let message = "Pubsub has grants instead of policies: use `pubsub grant set`";
                return Err(Kind::UnsupportedOperation.because(message));
            }
            _ => return Err(Kind::InvalidAction.because(format!("there is no action {action}"))),
        }
        respond_empty()
    }

    fn named_topic(&self, input: &Input) -> Outcome<String> {
        Ok(self.topic_at(required("QueueUrl", &input.queue_url)?)?.1)
    }

    async fn current_queue(&self, input: &Input) -> Outcome<(Account, Queue)> {
        let (account, topic) = self.topic_at(required("QueueUrl", &input.queue_url)?)?;
        Ok((
            account,
            sqs::find_current(self.app, self.cx(), &topic).await?,
        ))
    }

    async fn create_queue(&self, input: &Input) -> Outcome<Response> {
        let name = required("QueueName", &input.queue_name)?;
        let attributes = input.attributes.clone().unwrap_or_default();
        check_name(name, &attributes)?;

        let account = self.own_account();
        let topic = account.topic(name);
        let edit = |settings: &mut Settings| {
            settings
                .sqs
                .tags
                .extend(input.tags.clone().unwrap_or_default());
            self.set_attributes(&topic, &attributes, settings)
        };
        admin::create(self.app, self.cx(), &topic, edit).await?;
        respond(&json!({"QueueUrl": self.url(&account, &topic)}))
    }

    async fn queue_url(&self, input: &Input) -> Outcome<Response> {
        let name = required("QueueName", &input.queue_name)?;
        let (account, topic) = self.topic_in(input.account.as_deref(), name)?;
        sqs::find_current(self.app, self.cx(), &topic).await?;
        respond(&json!({"QueueUrl": self.url(&account, &topic)}))
    }

    async fn queue_attributes(&self, input: &Input) -> Outcome<Response> {
        let (account, queue) = self.current_queue(input).await?;
        let names = input.attribute_names.as_deref().unwrap_or_default();
        respond_if_any(
            "Attributes",
            &self.attributes(&account, &queue, names).await?,
        )
    }

    async fn change_tags(&self, input: &Input, change: impl Fn(&mut Texts)) -> Outcome<()> {
        let edit = |settings: &mut Settings| -> Outcome<()> {
            change(&mut settings.sqs.tags);
            Ok(())
        };
        admin::change(self.app, self.cx(), &self.named_topic(input)?, edit).await
    }

    async fn list_queues(&self, input: &Input) -> Outcome<Response> {
        let account = self.own_account();
        let prefix = account.topic(input.queue_name_prefix.as_deref().unwrap_or_default());
        let mut queues = sqs::list(self.app, self.cx()).await?;
        queues.retain(|queue| queue.name().starts_with(&prefix));

        let mut page = self.page(input, &account, &queues, "QueueUrls")?;
        page.retain(|_, value| *value != json!([]));
        respond(&page)
    }

    async fn list_sources(&self, input: &Input) -> Outcome<Response> {
        let (account, target) = self.current_queue(input).await?;
        let sources = admin::sources_of(self.app, self.cx(), &target).await?;
        respond(&self.page(input, &account, &sources, "queueUrls")?)
    }

    /// Returns one page of URLs in the member `field`. Its token is the last topic's name.
    fn page(
        &self,
        input: &Input,
        account: &Account,
        queues: &[Queue],
        field: &str,
    ) -> Outcome<Map<String, Value>> {
        let count = within("MaxResults", input.max_results, 1..=PAGE_MAX)?;
        let after = input.next_token.as_deref().unwrap_or_default();
        let mut topics: Vec<&str> = queues
            .iter()
            .map(Queue::name)
            .filter(|it| *it > after)
            .collect();
        topics.sort_unstable();

        let (listed, rest) = topics.split_at(topics.len().min(count.unwrap_or(PAGE_MAX) as usize));
        let urls = listed.iter().map(|topic| self.url(account, topic));
        let mut page = Map::from_iter([(field.to_owned(), urls.collect())]);
        if let Some(last) = listed.last().filter(|_| !rest.is_empty()) {
            page.insert("NextToken".to_owned(), (*last).into());
        }
        Ok(page)
    }
}

/// Responds with one map, which is omitted if it is empty.
fn respond_if_any(field: &str, map: &BTreeMap<impl serde::Serialize, String>) -> Outcome<Response> {
    match map.is_empty() {
        true => respond_empty(),
        false => respond(&BTreeMap::from([(field, map)])),
    }
}

fn check_name(name: &str, attributes: &Texts) -> Outcome<()> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    let is_declared_fifo = attributes
        .get("FifoQueue")
        .is_some_and(|it| it.eq_ignore_ascii_case("true"));

    let fault = if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
        format!(
            "a queue's name must have 1 to {NAME_BYTES_MAX} letters, digits, hyphens, underscores or dots"
        )
    } else if is_declared_fifo != is_fifo(name) {
        "a FIFO queue needs both a name that ends in .fifo and the attribute FifoQueue".to_owned()
    } else {
        return Ok(());
    };
    Err(Kind::InvalidParameterValue.because(fault))
}
