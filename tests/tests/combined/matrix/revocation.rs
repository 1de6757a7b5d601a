//! Tests of grants that are revoked while a request is waiting for records. The request must lose
//! its access within 5 seconds.

use super::assert_all;
use super::principals::{Account, READ};
use super::world::{AUDIENCE, Fixture, Role, SECRET_VALUE, World};
use crate::caller::{Caller, NO_BODY, items, until};
use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures::future::join_all;
use pubsub_core::kafka::Api;
use pubsub_tests::cluster::await_condition::{scaled, within};
use pubsub_tests::kafka::request::{DENIED, Request};
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256, SigningKey};
use serde_json::{Value, json};
use std::time::Duration;
use tokio::sync::oneshot;

const REVOCATION_TIME: Duration = Duration::from_secs(5);
const REBALANCE_IN_PROGRESS: i16 = 27;
const UNKNOWN_MEMBER_ID: i16 = 25;
/// How long a request waits for records, in milliseconds. It is much longer than a revocation may
/// take.
const WAIT_MS: i32 = 50_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Wait {
    Take,
    Poll,
    Read,
    Stream,
    GroupStream,
    KafkaFetch,
    KafkaHeartbeat,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Loss {
    Token,
    TopicGrant,
    GroupGrant,
}

#[derive(Clone, Copy, Debug)]
struct Case {
    wait: Wait,
    role: Role,
    loss: Loss,
    /// Whether the test publishes a record after the revocation. If it does not, only the
    /// revocation itself can end the waiting request.
    publishes: bool,
}

#[tokio::test(flavor = "multi_thread")]
async fn a_waiting_request_ends_without_a_record_when_its_right_is_revoked() {
    use Wait::{GroupStream, KafkaFetch, KafkaHeartbeat, Poll, Read, Stream, Take};
    let world = World::get().await;
    let mut results = Vec::new();
    for wait in [
        Take,
        Poll,
        Read,
        Stream,
        GroupStream,
        KafkaFetch,
        KafkaHeartbeat,
    ] {
        let mut cases = Vec::new();
        for role in Role::ALL
            .into_iter()
            .filter(|role| wait != KafkaFetch || *role == Role::Leader)
        {
            for loss in [Loss::Token, Loss::TopicGrant, Loss::GroupGrant] {
                if loss != Loss::GroupGrant || ![Read, Stream, KafkaFetch].contains(&wait) {
                    cases.extend([false, true].map(|publishes| Case {
                        wait,
                        role,
                        loss,
                        publishes,
                    }));
                }
            }
        }
        let check = async |case: Case| {
            case.check(&world)
                .await
                .with_context(|| format!("{case:?}"))
        };
        results.extend(join_all(cases.into_iter().map(check)).await);
    }
    assert_all(results);
}

impl Case {
    async fn check(self, world: &World) -> Result<()> {
        let mut fixture = world.fixture().await?;
        let via = world.broker(self.role);
        let to_end = fixture.json(r#"{"topic": "{topic}", "group_id": "{group}", "offset": 1}"#);
        world.admin.call(via, "POST /commit", &to_end).await?;
        // The test later revokes the first grant in the list, so the order of the grants matters.
        let topic = ("topics", fixture.topic.as_str(), READ);
        let group = ("groups", fixture.group.as_str(), READ);
        let grants = match self.loss {
            Loss::Token => vec![("topics groups", "team.*", READ)],
            Loss::TopicGrant => vec![topic, group],
            Loss::GroupGrant => vec![group, topic],
        };
        let remaining = grants.len() - 1;
        let account = Account::create_token(world, &grants).await?;
        if self.wait == Wait::KafkaHeartbeat {
            fixture.join(&account.caller, via).await?;
        }
        let (started, has_started) = oneshot::channel();
        let mut waiting =
            std::pin::pin!(self.wait_for_refusal(&account.caller, via, &fixture, started));
        let revoke = async {
            has_started.await?;
            self.await_waiting(world, &fixture).await?;
            account.revoke(world, 0).await?;
            if self.publishes {
                account.await_grants(remaining).await?;
                world.publish(&fixture.topic).await?;
            }
            anyhow::Ok(())
        };
        tokio::select! {
            // The request may be rejected before `revoke` has completed. That counts as success,
            // because the request was authorized when it started, so only the revocation can have
            // caused the rejection.
            refused = &mut waiting => return refused,
            revoked = revoke => revoked?,
        }
        tokio::time::timeout(scaled(REVOCATION_TIME), waiting)
            .await
            .context("it is still waiting")?
    }

    /// Waits until the group's description shows that the request is waiting for records. A request
    /// that uses no group does not appear in any description. For such a request, the test only
    /// ensures that it was sent before the revocation.
    async fn await_waiting(self, world: &World, fixture: &Fixture) -> Result<()> {
        until("the request waits", async || {
            let group = world.admin.get(1, &fixture.fill("/groups/{group}")).await?;
            let is_waiting = match self.wait {
                Wait::Take => group["work"][0]["waiting_workers"] == 1,
                Wait::Poll | Wait::GroupStream | Wait::KafkaHeartbeat => {
                    !items(&group["members"]).is_empty()
                }
                Wait::Read | Wait::Stream | Wait::KafkaFetch => true,
            };
            ensure!(is_waiting, "{group}");
            Ok(())
        })
        .await
    }

    async fn wait_for_refusal(
        self,
        caller: &Caller,
        via: u32,
        fixture: &Fixture,
        started: oneshot::Sender<()>,
    ) -> Result<()> {
        let (status, code) = if self.loss == Loss::Token {
            (401, "UNAUTHENTICATED")
        } else {
            (403, "FORBIDDEN")
        };
        // The send cannot fail, because the receiver outlives this function.
        let start = || _ = started.send(());
        let (operation, body) = match self.wait {
            Wait::Take => (
                "POST /take".to_owned(),
                json!({"topic": fixture.topic, "group_id": fixture.group, "timeout_ms": WAIT_MS}),
            ),
            Wait::Poll => (
                format!(
                    "GET /poll?topic={{topic}}&group_id={{group}}&consumer_id=one&timeout_ms={WAIT_MS}"
                ),
                Value::Null,
            ),
            Wait::Read => (
                format!("GET /topics/{{topic}}/records?from=2&wait_ms={WAIT_MS}"),
                Value::Null,
            ),
            Wait::Stream | Wait::GroupStream => {
                let query = if self.wait == Wait::Stream {
                    "from=2"
                } else {
                    "group_id={group}&consumer_id=one"
                };
                let stream = caller
                    .stream(
                        via,
                        &fixture.fill(&format!("/topics/{{topic}}/stream?{query}")),
                    )
                    .await?;
                ensure!(
                    stream.status() == 200,
                    "the stream did not start: {}",
                    stream.text().await?
                );
                start();
                let events = stream.text().await?;
                ensure!(
                    events.contains(code) && !events.contains(SECRET_VALUE),
                    "{events}"
                );
                return Ok(());
            }
            Wait::KafkaFetch | Wait::KafkaHeartbeat => {
                return self.wait_over_kafka(caller, via, fixture, start).await;
            }
        };
        caller
            .get(via, &fixture.fill("/topics/{topic}/records"))
            .await?;
        start();
        let response = caller.send(via, &fixture.fill(&operation), &body).await?;
        ensure!(
            response.status == status && !response.text().contains(SECRET_VALUE),
            "{response}"
        );
        Ok(())
    }

    async fn wait_over_kafka(
        self,
        caller: &Caller,
        via: u32,
        fixture: &Fixture,
        start: impl FnOnce(),
    ) -> Result<()> {
        let api = if self.wait == Wait::KafkaFetch {
            Api::Fetch
        } else {
            Api::Heartbeat
        };
        let mut connection = caller.connect(via).await?;
        let mut request = Request {
            offset: 2,
            ..fixture.request(api)
        };
        let first = request.send(&mut connection, api).await?;
        ensure!(first.code == 0, "before the revocation: {first:?}");
        start();
        request.wait_ms = WAIT_MS;
        let outcome = within("the end", Duration::from_secs(60), async || {
            let outcome = request.send(&mut connection, api).await;
            if let (Api::Heartbeat, Ok(response)) = (api, &outcome) {
                ensure!(response.code != 0, "still a member");
                // When the token is revoked, the broker must close the connection. A heartbeat that
                // races with the revocation gets an error code instead, as if only a grant had been
                // revoked. In that case, fail this attempt so that another heartbeat is sent, which
                // makes the broker close the connection.
                ensure!(self.loss != Loss::Token, "still connected: {response:?}");
            }
            Ok(outcome)
        });
        match outcome.await? {
            Ok(response) => {
                let has_record = String::from_utf8_lossy(&response.body).contains(SECRET_VALUE);
                // A heartbeat is rejected with an error code that makes every Kafka client rejoin
                // the group. The test in `matrix.rs` checks that the broker then rejects the join.
                let expected = match (api, self.loss) {
                    (Api::Heartbeat, Loss::TopicGrant) => &[REBALANCE_IN_PROGRESS][..],
                    (Api::Heartbeat, Loss::GroupGrant) => &[UNKNOWN_MEMBER_ID],
                    // NOT_LEADER_OR_FOLLOWER makes the client retry, and so authenticate again.
                    (Api::Fetch, Loss::Token) => &[6],
                    _ => &DENIED,
                };
                ensure!(
                    expected.contains(&response.code) && !has_record,
                    "{response:?}"
                );
            }
            // A closed connection is expected only if the token itself was revoked, because the
            // client is then no longer authenticated.
            Err(error) => ensure!(self.loss == Loss::Token, "{error:#}"),
        }
        Ok(())
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_account_token_stops_working_when_its_signing_key_is_removed() -> Result<()> {
    let world = World::get().await;
    let old = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let new = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let set_keys = async |keys: &[&KeyPair]| {
        let keys: Vec<_> = keys.iter().map(|key| public_key(key)).collect();
        world
            .admin
            .call(1, "PUT /admin/account-keys", &json!({"keys": keys}))
            .await
    };
    let [removed, kept] = [&old, &new].map(|key| world.admin.with_token(Some(signed_token(key))));
    set_keys(&[&old, &new]).await?;
    for caller in [&removed, &kept] {
        caller
            .everywhere("/session", |session| session.status == 200)
            .await?;
    }
    let mut cookies = Vec::new();
    for caller in [&removed, &kept] {
        let login = caller.send(1, "POST /session", NO_BODY).await?;
        let ticket = login
            .header("set-cookie")
            .split(['=', ';'])
            .nth(1)
            .map(str::to_owned);
        let cookie = caller.with_token(ticket);
        cookie
            .everywhere("/session", |session| session.status == 200)
            .await?;
        cookies.push(cookie);
    }
    set_keys(&[&new]).await?;
    within(
        "every broker refuses the token and its cookie",
        scaled(REVOCATION_TIME),
        async || {
            for via in 1..=3 {
                for caller in [&removed, &cookies[0]] {
                    let session = caller.send(via, "GET /session", NO_BODY).await?;
                    ensure!(session.status == 401, "{session}");
                }
            }
            Ok(())
        },
    )
    .await?;
    cookies[1]
        .everywhere("/session", |session| session.status == 200)
        .await?;
    kept.everywhere("/session", |session| session.status == 200)
        .await
}

fn public_key(key: &KeyPair) -> Value {
    let (x, y) = key.public_key_raw()[1..].split_at(32);
    json!({"kty": "EC", "crv": "P-256", "x": URL_SAFE_NO_PAD.encode(x), "y": URL_SAFE_NO_PAD.encode(y)})
}

fn signed_token(key: &KeyPair) -> String {
    let claims = json!({"aud": [AUDIENCE], "exp": 99_999_999_999_u64, "sub": "system:serviceaccount:shop:pod"});
    let text = [json!({"alg": "ES256"}), claims]
        .map(|part| URL_SAFE_NO_PAD.encode(part.to_string()))
        .join(".");
    // Convert the signature to the JWT format. The signer returns a DER sequence of two integers,
    // but a JWT needs the two integers concatenated, as 32 bytes each.
    let der = key.sign(text.as_bytes()).unwrap();
    let (r, rest) = der[4..].split_at(der[3].into());
    let fixed = [r, &rest[2..]].map(|number| [&[0; 32], number].concat().split_off(number.len()));
    format!("{text}.{}", URL_SAFE_NO_PAD.encode(fixed.concat()))
}
