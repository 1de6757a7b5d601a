//! A service account whose grants come and go.

use super::caller::{NO_BODY, until};
use super::run::{Run, TOPICS};
use anyhow::{Result, ensure};
use pubsub_core::access::Subject;
use pubsub_tests::http::Content;
use pubsub_tests::quotas::token_of;
use serde_json::json;

const ACCOUNT: &str = "shop/reader";

impl Run {
    pub(super) async fn grant(&mut self, topic: usize, is_granted: bool) -> Result<()> {
        let name = &self.topics[topic].name;
        let path = format!("/admin/grants/{name}");
        if is_granted {
            let grant = json!({"service_accounts": [ACCOUNT], "topics": [name], "allow": ["read"]});
            self.caller
                .call(self.via, &format!("PUT {path}"), &grant)
                .await?;
            self.granted.insert(topic);
        } else {
            let response = self
                .caller
                .send(self.via, &format!("DELETE {path}"), NO_BODY)
                .await?;
            ensure!([200, 404].contains(&response.status), "{response}");
            self.granted.remove(&topic);
        }
        self.check_grants().await
    }

    /// Waits until every broker lets the account read exactly the granted topics.
    pub(super) async fn check_grants(&self) -> Result<()> {
        if !self.setup.is_authenticated {
            return Ok(());
        }

        let token = token_of(Subject::ServiceAccount(ACCOUNT.to_owned()));
        let content = Content::default().with("authorization", &format!("Bearer {token}"));
        for topic in 0..TOPICS {
            let read = format!(
                "GET /topics/{}/records?partition=0&max_records=1",
                self.topics[topic].name
            );
            let status = if self.granted.contains(&topic) {
                200
            } else {
                403
            };
            for broker in self.caller.cluster.ids() {
                until("the grants apply", async || {
                    let response = self.caller.attempt(broker, &read, content.clone()).await?;
                    ensure!(response.status == status, "not {status}: {response}");
                    Ok(())
                })
                .await?;
            }
        }
        Ok(())
    }
}
