//! An end user as the caller of every operation. An administrator issues its token, so only the
//! token's own restrictions can be the reason for a refusal.

use super::principals::Need;
use super::rows::{Operation, Row, rows};
use super::world::{Fixture, Role, SECRET_VALUE, World};
use super::{Outcome, assert_all, send};
use crate::caller::Caller;
use anyhow::{Context, Result, bail, ensure};
use pubsub_tests::kafka::Connection;
use serde_json::json;

/// The Kafka error code `SASL_AUTHENTICATION_FAILED`.
const LOGIN_FAILED: i16 = 58;

async fn end_user(world: &World, fixture: &Fixture) -> Caller {
    let request = json!({"subject": "ann", "keys": ["ann"]});
    let operation = fixture.fill("POST /topics/{topic}/tokens");
    let issued = world.admin.call(1, &operation, &request).await.unwrap();
    let token = issued["token"].as_str().unwrap().to_owned();
    world.admin.with_token(Some(token))
}

/// Returns whether the operation is a read that applies the token's filter.
fn is_filtered(row: &Row) -> bool {
    let routes = [
        "GET /topics/{topic}/stream",
        "GET /topics/{topic}/records",
        "GET /poll",
    ];
    let excluded = ["group_id=", "consumer_id=", "topics="];
    row.route().is_some_and(|route| routes.contains(&route))
        && !excluded.iter().any(|name| row.query.contains(name))
}

async fn check(caller: &Caller, via: u32, row: &Row, fixture: &Fixture, status: u16) -> Result<()> {
    match send(caller, via, row, fixture).await? {
        Outcome::Http { status: got, body } if got == status => {
            // None of the fixture's records has the token's key.
            ensure!(!body.contains(SECRET_VALUE), "{body}");
            Ok(())
        }
        outcome => bail!("expected {status}, got {outcome}"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_end_user_reads_nothing_else_on_any_route() {
    let world = World::get().await;
    let own = world.fixture().await.unwrap();
    let other = world.fixture().await.unwrap();
    let caller = end_user(&world, &own).await;
    let before = world.snapshot(&own).await.unwrap();

    let mut results = Vec::new();
    let rows = rows();
    let needs_token = |row: &&Row| row.route().is_some() && !matches!(row.need, Need::Nothing);
    for row in rows.iter().filter(needs_token) {
        for role in Role::ALL {
            let via = world.broker(role);
            let on_own = if is_filtered(row) { 200 } else { 403 };
            for (fixture, status) in [(&own, on_own), (&other, 403)] {
                let result = check(&caller, via, row, fixture, status).await;
                results.push(result.with_context(|| format!("{} at {role:?}", row.name())));
            }
        }
    }

    assert_all(results);
    assert_eq!(world.snapshot(&own).await.unwrap(), before);
}

#[tokio::test(flavor = "multi_thread")]
async fn an_end_user_cannot_log_in_to_kafka_or_continue_after_trying() {
    let world = World::get().await;
    let fixture = world.fixture().await.unwrap();
    let token = end_user(&world, &fixture).await.token.unwrap();
    let address = world.admin.cluster.place(fixture.leader).kafka;

    for row in rows() {
        let Operation::Kafka(api) = row.operation else {
            continue;
        };
        if matches!(row.need, Need::Nothing) {
            continue;
        }

        let mut connection = Connection::open(address).await.unwrap();
        let (code, _) = connection.authenticate(&token).await.unwrap();
        assert_eq!(code, LOGIN_FAILED);

        let response = fixture.request(api).send(&mut connection, api).await;
        assert!(response.is_err(), "{} got {response:?}", row.name());
    }
}
