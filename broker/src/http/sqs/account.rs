//! Translates between topic names and the names, URLs and ARNs of queues. An account is a tenant,
//! whose prefix precedes the names of its queues.

use super::SqsCall;
use super::fault::{Kind, Outcome, no_queue};
use crate::http::serve::origin::{host_of, is_proxied_https};
use crate::service::access::authorization::Requires;
use pubsub_core::wire::sqs::ARN_BYTES_MAX;

/// The account in which a queue has its topic's whole name.
const NO_TENANT: &str = "000000000000";

#[derive(Clone)]
pub(super) struct Account {
    id: String,
    prefix: String,
}

impl Account {
    fn without_tenant() -> Self {
        Self {
            id: NO_TENANT.to_owned(),
            prefix: String::new(),
        }
    }

    pub(super) fn id(&self) -> &str {
        &self.id
    }

    pub(super) fn topic(&self, queue: &str) -> String {
        format!("{}{queue}", self.prefix)
    }

    /// Returns the name of a topic's queue, if it is in this account.
    pub(super) fn queue<'a>(&self, topic: &'a str) -> Option<&'a str> {
        topic.strip_prefix(&self.prefix)
    }

    /// Returns an account and a name for any topic, preferring this account.
    fn address<'a>(&'a self, topic: &'a str) -> (&'a str, &'a str) {
        self.queue(topic)
            .map_or((NO_TENANT, topic), |queue| (&self.id, queue))
    }

    pub(super) fn arn(&self, topic: &str) -> String {
        let (account, queue) = self.address(topic);
        format!("arn:aws:sqs:us-east-1:{account}:{queue}")
    }
}

impl SqsCall<'_> {
    pub(super) fn own_account(&self) -> Account {
        let tenant = self.cx().principal.tenant();
        tenant
            .and_then(|name| self.tenant_account(&name))
            .unwrap_or_else(Account::without_tenant)
    }

    fn tenant_account(&self, name: &str) -> Option<Account> {
        let prefix = self.app.current_image()?.tenants.get(name)?.prefix.clone();
        Some(Account {
            id: name.to_owned(),
            prefix,
        })
    }

    /// Returns the account and the topic of a queue. An AWS account number stands for the caller's
    /// own account, so that programs can keep their URLs.
    pub(super) fn topic_in(
        &self,
        account: Option<&str>,
        queue: &str,
    ) -> Outcome<(Account, String)> {
        let is_number = |id: &str| id.bytes().all(|byte| byte.is_ascii_digit());
        let account = match account {
            None => self.own_account(),
            Some(NO_TENANT) => Account::without_tenant(),
            Some(id) => match self.tenant_account(id) {
                Some(account) if self.may_know(&account, queue) => account,
                _ if is_number(id) => self.own_account(),
                _ => return Err(no_queue()),
            },
        };
        let topic = account.topic(queue);
        Ok((account, topic))
    }

    /// A denial would reveal that another tenant exists, and its prefix.
    fn may_know(&self, account: &Account, queue: &str) -> bool {
        let topic = account.topic(queue);
        let sees = self
            .cx()
            .screen(Requires::DescribeTopic, Some(&topic), None);
        sees.is_ok()
    }

    /// Resolves a URL that ends in `/ACCOUNT/NAME`, whatever its host, or a bare name.
    pub(super) fn topic_at(&self, url: &str) -> Outcome<(Account, String)> {
        let path = match url.split_once("://") {
            Some((_, rest)) => rest.split_once('/').unwrap_or_default().1,
            None => url,
        };
        let mut segments = path.rsplit('/').filter(|it| !it.is_empty());
        let queue = segments.next().ok_or_else(no_queue)?;
        self.topic_in(segments.next(), queue)
    }

    /// Returns the topic of an ARN, whatever its partition and region.
    pub(super) fn topic_of_arn(&self, arn: &str) -> Outcome<String> {
        match arn.split(':').collect::<Vec<_>>()[..] {
            ["arn", _, "sqs", _, account, queue] if arn.len() <= ARN_BYTES_MAX => {
                Ok(self.topic_in(Some(account), queue)?.1)
            }
            _ => {
                Err(Kind::InvalidParameterValue
                    .because(format!("{arn:?} is not the ARN of a queue")))
            }
        }
    }

    /// Returns a queue's URL, at the address that the client has used.
    pub(super) fn url(&self, account: &Account, topic: &str) -> String {
        let headers = &self.whole.headers;
        let is_encrypted =
            self.cx().via.is_some_and(|via| via.encrypted) || is_proxied_https(headers);
        let scheme = if is_encrypted { "https" } else { "http" };

        let (account, queue) = account.address(topic);
        let host = host_of(&self.whole.uri, headers);
        format!("{scheme}://{host}/{account}/{queue}")
    }
}
