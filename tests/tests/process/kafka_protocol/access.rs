//! SASL, and the behavior of `Metadata` for each principal, with authentication and automatic topic
//! creation enabled.

use super::metadata::{INVALID_TOPIC, Metadata, UNKNOWN_TOPIC, Wanted, describe};
use super::sessions::{NOT_LEADER, Request, SESSION_NOT_FOUND};
use super::share::Consumer;
use super::{WAIT_MAX, exchange, versions};
use anyhow::ensure;
use pubsub_client::peer_auth::PeerSecret;
use pubsub_client::ticket;
use pubsub_core::access::Subject;
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::{Reader, Writer};
use pubsub_tests::cluster::await_condition::{eventually, scaled};
use pubsub_tests::cluster::shared::Shared;
use pubsub_tests::cluster::{Cluster, SECRET, Settings};
use pubsub_tests::http::{Answer, Content, Http};
use pubsub_tests::kafka::Connection;
use serde_json::{Value, json};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

static CLUSTER: Shared = Shared::new(|| {
    let environment = [
        ("PUBSUB_AUTH", "on"),
        ("PUBSUB_KAFKA_AUTO_CREATE_TOPICS", "true"),
    ];
    let environment = environment
        .map(|(name, value)| (name.to_owned(), value.to_owned()))
        .into();
    Settings {
        brokers: 1,
        voters: vec![1],
        environment,
        ..super::settings()
    }
});

const COORDINATOR_NOT_AVAILABLE: i16 = 15;
const TOPIC_AUTHORIZATION_FAILED: i16 = 29;
const GROUP_AUTHORIZATION_FAILED: i16 = 30;
const UNSUPPORTED_SASL_MECHANISM: i16 = 33;
const INVALID_CONFIG: i16 = 40;

fn token(subject: Subject) -> String {
    ticket::issue(
        &PeerSecret::new(SECRET).unwrap(),
        subject,
        Duration::from_secs(3_600),
    )
}

async fn administer(cluster: &Cluster, method: &str, path: &str, body: Option<Value>) -> Answer {
    let content = body.map_or_else(Content::default, |body| Content::json(body.to_string()));
    let content = content.with(
        "Authorization",
        &format!("Bearer {}", token(Subject::Administrator)),
    );
    Http::new()
        .send(method, &format!("{}{path}", cluster.url(1)), content)
        .await
        .unwrap()
}

/// Grants the service account `shop/{name}` the permissions in `allow` on the topics that match the
/// pattern `topics`. Returns a Kafka connection that is authenticated as that account.
async fn connect(cluster: &Cluster, name: &str, topics: &str, allow: &[&str]) -> Connection {
    let account = format!("shop/{name}");
    let grant = json!({"service_accounts": [account], "topics": [topics], "allow": allow});
    administer(
        cluster,
        "PUT",
        &format!("/admin/grants/{name}"),
        Some(grant),
    )
    .await
    .expect(200);
    Connection::authenticated(
        cluster.place(1).kafka,
        &token(Subject::ServiceAccount(account)),
    )
    .await
    .unwrap()
}

/// Creates a topic, and opens a fetch session as the service account of the same name, which may read
/// it. Returns the connection and the session's id.
async fn open_session(cluster: &Cluster, name: &str) -> (Connection, i32) {
    let path = format!("/admin/topics?name={name}&rf=1&wait=ready");
    administer(cluster, "POST", &path, None).await.expect(200);
    let mut kafka = connect(cluster, name, name, &["read"]).await;

    let session = eventually("the topic is served", WAIT_MAX, async || {
        let opened = Request::full(name).send(&mut kafka).await;
        ensure!(opened.partitions == [(0, -1, 0)], "{opened:?}");
        Ok(opened.session)
    })
    .await;
    (kafka, session)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_letter_topic_is_another_topic_that_the_caller_may_publish_to() {
    let cluster = CLUSTER.get().await;
    let path = "/admin/topics?name=risky&rf=1&wait=ready";
    administer(&cluster, "POST", path, None).await.expect(200);
    let grant = json!({
        "service_accounts": ["shop/risky"], "topics": ["risky*"], "groups": ["risky"],
        "allow": ["publish", "read", "manage"],
    });
    let answer = administer(&cluster, "PUT", "/admin/grants/risky", Some(grant)).await;
    answer.expect(200);

    let token = token(Subject::ServiceAccount("shop/risky".to_owned()));
    let kafka = Connection::authenticated(cluster.place(1).kafka, &token).await;
    let mut consumer = Consumer::new(kafka.unwrap(), "risky", "risky").await;
    consumer.join().await;
    for (topic, expected) in [
        ("foreign", GROUP_AUTHORIZATION_FAILED),
        ("risky", INVALID_CONFIG),
        ("risky.failed", 0),
    ] {
        let code = consumer.try_configure("errors.deadletterqueue.topic.name", topic);
        assert_eq!(code.await, expected, "{topic}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_share_session_does_not_outlast_the_grant_on_its_topic() {
    let cluster = CLUSTER.get().await;
    let grant = async |topic: &str| {
        let grant = json!({
            "service_accounts": ["shop/sharer"], "topics": [topic], "groups": ["sharers"],
            "allow": ["read", "manage"],
        });
        let answer = administer(&cluster, "PUT", "/admin/grants/sharer", Some(grant)).await;
        answer.expect(200);
    };
    let path = "/admin/topics?name=divided&rf=1&wait=ready";
    administer(&cluster, "POST", path, None).await.expect(200);
    grant("divided").await;

    let token = token(Subject::ServiceAccount("shop/sharer".to_owned()));
    let kafka = Connection::authenticated(cluster.place(1).kafka, &token).await;
    let mut consumer = Consumer::new(kafka.unwrap(), "sharers", "divided").await;
    consumer.join().await;
    let records = json!({"records": [{"value": 1}, {"value": 2}]});
    let published = administer(&cluster, "POST", "/topics/divided/publish", Some(records)).await;
    published.expect(200);
    assert_eq!(consumer.receive(1).await, [(0, 1)]);
    let limit = "share.delivery.count.limit";
    assert_eq!(consumer.try_configure(limit, "3").await, 0);

    grant("another").await;
    let code = consumer.try_configure(limit, "1").await;
    assert_eq!(code, GROUP_AUTHORIZATION_FAILED);
    let refused = consumer.fetch(1, &[(0, 1)]).await;
    assert_eq!(refused.fetch_code, TOPIC_AUTHORIZATION_FAILED);
    assert_eq!(refused.acknowledge_code, TOPIC_AUTHORIZATION_FAILED);
    assert!(refused.records.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_session_serves_nobody_else_and_does_not_outlast_a_grant() {
    let cluster = CLUSTER.get().await;
    let name = "in-session";
    let (mut kafka, session) = open_session(&cluster, name).await;
    let next = Request::full(name).next(session, 1);

    let mut other = connect(&cluster, "outsider", name, &["read"]).await;
    assert_eq!(next.send(&mut other).await.code, SESSION_NOT_FOUND);

    // This replaces the grant of the session's owner.
    connect(&cluster, name, name, &["publish"]).await;
    let denied = next.waiting().send(&mut kafka).await;
    assert_eq!(denied.partitions, [(TOPIC_AUTHORIZATION_FAILED, -1, 0)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tenant_at_its_share_of_the_session_pool_fetches_without_a_session() {
    let cluster = CLUSTER.get().await;
    let name = "crowded";
    let (mut outsider, _) = open_session(&cluster, name).await;
    let tenant = json!({
        "members": {"service_accounts": ["shop/crowd"]},
        "quotas": {"pool_percent": 1},
    });
    administer(&cluster, "PUT", "/admin/tenants/crowd", Some(tenant))
        .await
        .expect(200);

    // One percent of the pool is 335 kB, and each of these sessions takes 64 kB.
    let large = Request::full(name).listing(1_000);
    let mut members = Vec::new();
    for _ in 0..5 {
        let mut member = connect(&cluster, "crowd", name, &["read"]).await;
        assert_ne!(large.send(&mut member).await.session, 0);
        members.push(member);
    }

    let mut late = connect(&cluster, "crowd", name, &["read"]).await;
    let served = large.send(&mut late).await;
    assert_eq!((served.code, served.session), (0, 0));
    assert!(served.partitions.contains(&(0, -1, 0)), "{served:?}");
    assert_ne!(large.send(&mut outsider).await.session, 0);

    drop(members.pop());
    eventually("the closed session makes room", WAIT_MAX, async || {
        ensure!(large.send(&mut late).await.session != 0);
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_fetch_that_outlasts_its_token_gets_a_retriable_error() {
    let cluster = CLUSTER.get().await;
    let name = "outlasted";
    open_session(&cluster, name).await;
    let token = ticket::issue(
        &PeerSecret::new(SECRET).unwrap(),
        Subject::ServiceAccount(format!("shop/{name}")),
        scaled(Duration::from_secs(3)),
    );
    let kafka = Connection::authenticated(cluster.place(1).kafka, &token).await;
    let mut kafka = kafka.unwrap();

    let response = Request::full(name).waiting().send(&mut kafka).await;

    assert_eq!(response.partitions, [(NOT_LEADER, -1, 0)]);
}

/// Joins the group `name` with a subscription to the topic `name`, and returns the error code.
async fn join(kafka: &mut Connection, name: &str, member: &str) -> i16 {
    let mut subscription = Writer::bare();
    subscription.i16(0).i32(1).string(name).i32(-1);
    let subscription = [subscription.into_bytes()];

    let response = kafka.call(Api::JoinGroup, 0, |to| {
        to.string(name).i32(300_000).string(member);
        to.string("consumer").i32(1).string("range");
        to.bytes(&subscription)
    });
    Reader::new(&response.await.unwrap(), false).i16().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_held_join_that_outlasts_its_token_gets_a_retriable_error() {
    let cluster = CLUSTER.get().await;
    let address = cluster.place(1).kafka;
    let name = "held-join";
    let path = format!("/admin/topics?name={name}&rf=1&partitions=2&wait=ready");
    administer(&cluster, "POST", &path, None).await.expect(200);

    // This member never releases its partitions, so the next join is held.
    let owner = Connection::authenticated(address, &token(Subject::Administrator)).await;
    let mut owner = owner.unwrap();
    eventually("the first member joins", WAIT_MAX, async || {
        let code = join(&mut owner, name, "owner").await;
        ensure!(code == 0, "{code}");
        Ok(())
    })
    .await;

    let brief = ticket::issue(
        &PeerSecret::new(SECRET).unwrap(),
        Subject::Administrator,
        scaled(Duration::from_secs(3)),
    );
    let mut kafka = Connection::authenticated(address, &brief).await.unwrap();
    let code = join(&mut kafka, name, "held").await;

    assert_eq!(code, COORDINATOR_NOT_AVAILABLE);
}

/// Opens a connection, and returns it with the error code of its handshake.
async fn handshake(cluster: &Cluster, v: i16, mechanism: &str) -> (Connection, i16) {
    let mut kafka = Connection::open(cluster.place(1).kafka).await.unwrap();
    let response = kafka
        .call(Api::SaslHandshake, v, |to| to.string(mechanism))
        .await
        .unwrap();
    (kafka, Reader::new(&response, false).i16().unwrap())
}

async fn send_raw(kafka: &mut Connection, message: &str) {
    let frame = [
        &u32::try_from(message.len()).unwrap().to_be_bytes(),
        message.as_bytes(),
    ]
    .concat();
    kafka.stream.write_all(&frame).await.unwrap();
}

fn sasl_messages() -> [(&'static str, String); 3] {
    let token = token(Subject::Administrator);
    [
        ("PLAIN", format!("\0auth=Bearer user\0{token}")),
        ("OAUTHBEARER", format!("n,,\x01auth=Bearer {token}\x01\x01")),
        (
            "OAUTHBEARER",
            format!("n,a=me,\x01host=h\x01auth=bearer {token}\x01team=a\x01\x01"),
        ),
    ]
}

#[tokio::test(flavor = "multi_thread")]
async fn a_raw_sasl_message_follows_the_first_version_of_the_handshake() {
    let cluster = CLUSTER.get().await;
    for (mechanism, message) in sasl_messages() {
        let (mut kafka, code) = handshake(&cluster, 0, mechanism).await;
        send_raw(&mut kafka, &message).await;
        assert_eq!((code, kafka.stream.read_u32().await.unwrap()), (0, 0));
        let found = describe(
            &mut kafka,
            12,
            Wanted {
                names: &["absent"],
                ..Wanted::default()
            },
        )
        .await;
        assert_eq!(found.codes(), [UNKNOWN_TOPIC]);
    }
    let (mut kafka, code) = handshake(&cluster, 0, "GSSAPI").await;
    assert_eq!(code, UNSUPPORTED_SASL_MECHANISM);
    assert_eq!(
        kafka
            .authenticate(&token(Subject::Administrator))
            .await
            .unwrap()
            .0,
        0
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_wrong_or_oversized_raw_sasl_message_closes_the_connection() {
    let cluster = CLUSTER.get().await;
    for message in ["\0any\0pst_wrong", ""] {
        let (mut kafka, _) = handshake(&cluster, 0, "PLAIN").await;
        send_raw(&mut kafka, message).await;
        assert!(kafka.is_closed_within(WAIT_MAX).await);
    }
    let (mut kafka, _) = handshake(&cluster, 0, "PLAIN").await;
    kafka.stream.write_u32(1 << 20).await.unwrap();
    assert!(kafka.is_closed_within(WAIT_MAX).await);
    eventually("the reasons are logged", WAIT_MAX, async || {
        let log = cluster.whole_log(1);
        ensure!(
            log.contains("closed: authentication failed")
                && log.contains("before authentication has 1048576 bytes")
        );
        Ok(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn every_version_of_sasl_authenticate_accepts_both_mechanisms() {
    let cluster = CLUSTER.get().await;
    for v in versions(Api::SaslAuthenticate) {
        for (mechanism, message) in sasl_messages() {
            let (mut kafka, _) = handshake(&cluster, 1, mechanism).await;
            let outcome = exchange(
                &mut kafka,
                (Api::SaslAuthenticate, v),
                |to| to.bytes(&[message.into()]),
                |from| {
                    let code = from.i16()?;
                    let _message = from.nullable_string()?;
                    let _challenge = from.bytes()?;
                    Ok((code, v == 0 || (1..=3_600_000).contains(&from.i64()?)))
                },
            );
            assert_eq!(
                outcome.await.unwrap(),
                (0, true),
                "{mechanism} in version {v}"
            );
        }
    }
}

/// Requests metadata with automatic creation allowed, retrying until the broker has created at
/// least one of the topics.
async fn create(kafka: &mut Connection, v: i16, names: &[&str]) -> Metadata {
    eventually("a topic is created", WAIT_MAX, async || {
        let found = describe(
            kafka,
            v,
            Wanted {
                names,
                allows_creation: true,
                ..Wanted::default()
            },
        )
        .await;
        ensure!(found.codes().contains(&0), "{found:?}");
        Ok(found)
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_missing_topic_is_created_if_the_client_asks_for_that_and_may_manage_it() {
    let cluster = CLUSTER.get().await;
    let exists = async |name: &str| {
        administer(&cluster, "GET", &format!("/admin/topics/{name}"), None)
            .await
            .status
            == 200
    };
    let mut user = connect(&cluster, "user", "auto-*", &["publish", "read"]).await;
    let mut manager = connect(&cluster, "manager", "auto-*", &["manage"]).await;
    let names = ["auto-one", "auto-not valid", "foreign"];
    let passive = Wanted {
        names: &names,
        ..Wanted::default()
    };
    for kafka in [&mut user, &mut manager] {
        let found = describe(kafka, 12, passive).await;
        assert_eq!(
            found.codes(),
            [UNKNOWN_TOPIC, INVALID_TOPIC, TOPIC_AUTHORIZATION_FAILED]
        );
    }
    let refused = describe(
        &mut user,
        12,
        Wanted {
            allows_creation: true,
            ..passive
        },
    )
    .await;
    assert_eq!(
        refused.codes(),
        [
            TOPIC_AUTHORIZATION_FAILED,
            INVALID_TOPIC,
            TOPIC_AUTHORIZATION_FAILED
        ]
    );
    assert!(!exists("auto-one").await);

    let created = create(&mut manager, 12, &names).await;
    assert_eq!(
        created.codes(),
        [0, INVALID_TOPIC, TOPIC_AUTHORIZATION_FAILED]
    );
    assert_eq!(created.topics[0].partitions.len(), 1);
    // Version 1 of `Metadata` must create the topic too. Before version 4, the request has no flag
    // for automatic creation, so creation is always allowed.
    create(&mut manager, 1, &["auto-two"]).await;
    assert!(exists("auto-one").await && exists("auto-two").await && !exists("foreign").await);
    for (account, outcome) in [("shop/user", "FORBIDDEN"), ("shop/manager", "ok")] {
        let fields = [
            account,
            "protocol=\"kafka\"",
            "action=\"topic.create\"",
            "auto-one",
            &format!("outcome=\"{outcome}\""),
        ];
        eventually("the creation is audited", WAIT_MAX, async || {
            ensure!(
                cluster
                    .whole_log(1)
                    .lines()
                    .any(|line| fields.iter().all(|field| line.contains(field))),
                "{fields:?}"
            );
            Ok(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn one_request_creates_at_most_a_hundred_topics_and_refused_names_do_not_count() {
    let cluster = CLUSTER.get().await;
    let mut kafka = connect(&cluster, "bulk", "bulk-*", &["manage"]).await;
    let names =
        ["refused", "bulk"].map(|prefix| (0..101).map(move |number| format!("{prefix}-{number}")));
    let names: Vec<String> = names.into_iter().flatten().collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    describe(
        &mut kafka,
        12,
        Wanted {
            names: &names,
            allows_creation: true,
            ..Wanted::default()
        },
    )
    .await;
    let codes = eventually("the topics are created", WAIT_MAX, async || {
        let codes = describe(
            &mut kafka,
            12,
            Wanted {
                names: &names[101..],
                ..Wanted::default()
            },
        )
        .await
        .codes();
        ensure!(codes[..100] == [0; 100], "{codes:?}");
        Ok(codes)
    });
    assert_eq!(codes.await[100], UNKNOWN_TOPIC);
    create(&mut kafka, 12, &["bulk-100"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn authorized_operations_follow_the_grants_and_an_id_does_not_reveal_a_name() {
    let cluster = CLUSTER.get().await;
    let bits = |operations: &[i32]| Some(operations.iter().map(|operation| 1 << operation).sum());
    let mut root =
        Connection::authenticated(cluster.place(1).kafka, &token(Subject::Administrator))
            .await
            .unwrap();
    let id = create(&mut root, 12, &["operations"]).await.topics[0]
        .id
        .unwrap();
    let wanted = Wanted {
        names: &["operations"],
        operations: true,
        ..Wanted::default()
    };
    let found = describe(&mut root, 10, wanted).await;
    assert_eq!(
        found.topics[0].operations,
        bits(&[3, 4, 5, 6, 7, 8, 10, 11])
    );
    assert_eq!(found.operations, bits(&[5, 7, 8, 9, 10, 11, 12]));
    for (action, operations) in [
        ("read", &[3, 8, 10][..]),
        ("publish", &[4, 8, 10]),
        ("manage", &[5, 6, 7, 8, 10, 11]),
    ] {
        let found = describe(
            &mut connect(&cluster, action, "operations", &[action]).await,
            8,
            wanted,
        )
        .await;
        assert_eq!(
            (found.topics[0].operations, found.operations),
            (bits(operations), bits(&[8, 10, 12])),
            "{action}"
        );
    }
    let mut stranger = connect(&cluster, "stranger", "other", &["read"]).await;
    let found = describe(
        &mut stranger,
        12,
        Wanted {
            ids: &[id],
            ..Wanted::default()
        },
    )
    .await;
    let topic = &found.topics[0];
    assert_eq!(
        (topic.code, &topic.name, topic.partitions.len()),
        (TOPIC_AUTHORIZATION_FAILED, &None, 0)
    );
}
