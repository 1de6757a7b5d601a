//! The authorization matrix, which tests every combination of operation, protocol, broker role and
//! grant.
//!
//! `rows.rs` lists the permissions that each operation needs. A principal that lacks those
//! permissions must be rejected without any side effect. A principal with exactly those permissions
//! must be served. `revocation.rs` tests requests that lose their permission while they wait.
//! `indirect.rs` tests actions that brokers perform on a principal's behalf. `end_users.rs` sends
//! every operation with a token for end users, and `patterns.rs` tests what topic patterns reveal.

mod certificates;
mod end_users;
mod indirect;
mod patterns;
mod principals;
mod revocation;
mod rows;
mod scram;
mod sqs;
mod tenants;
mod world;

use crate::caller::{Caller, NO_BODY, items, until};
use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use principals::{Principal, READ};
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::Reader;
use pubsub_tests::kafka::request::{DENIED, NOT_COORDINATOR, NOT_LEADER, RETRIABLE};
use rows::{Operation, Row, rows};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fmt;
use world::{Fixture, Role, SECRET_VALUE, World};

const ROWS_AT_ONCE: usize = 4;
/// Selects the broker at which the principals authenticate as OIDC users. It is the broker that is
/// neither the controller nor the partition leader, so it forwards every request. At the other
/// brokers, the principals authenticate as service accounts.
const USERS_AT: Role = Role::Neither;
/// The Kafka error codes `UNKNOWN_MEMBER_ID` and `REBALANCE_IN_PROGRESS`. Both make a member rejoin
/// its group, and the broker then checks the member's grant for the topic. Both can therefore count
/// as a denial of access.
const REJOIN: [i16; 2] = [25, 27];

/// The result of a request.
enum Outcome {
    Http { status: u16, body: String },
    Kafka { code: i16, body: String },
    Disconnected,
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Http { status, body } => write!(f, "status {status}: {body:.200}"),
            Self::Kafka { code, body } => {
                write!(
                    f,
                    "error code {code}: {:.200}",
                    body.escape_debug().to_string()
                )
            }
            Self::Disconnected => f.write_str("disconnected"),
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn every_route_and_kafka_api_has_a_row() {
    let world = World::get().await;
    let rows = rows();
    let mut missing = Vec::new();
    for (path, methods) in world.admin.get(1, "/openapi.json").await.unwrap()["paths"]
        .as_object()
        .unwrap()
    {
        let routes = methods
            .as_object()
            .unwrap()
            .keys()
            .map(|method| format!("{} {path}", method.to_uppercase()));
        missing.extend(routes.filter(|name| !rows.iter().any(|row| row.route() == Some(name))));
    }
    let versions = world
        .admin
        .connect(1)
        .await
        .unwrap()
        .call(Api::ApiVersions, 0, |to| to)
        .await
        .unwrap();
    let apis = Reader::new(&versions[2..], false)
        .list(|from| Ok((from.i16()?, from.i32()?)))
        .unwrap()
        .unwrap();
    for (key, _versions) in apis {
        if !rows
            .iter()
            .any(|row| matches!(row.operation, Operation::Kafka(api) if api as i16 == key))
        {
            missing.push(format!("Kafka API {key}"));
        }
    }
    assert!(
        missing.is_empty(),
        "add a row to matrix/rows.rs for {missing:?}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn every_operation_needs_exactly_its_grants_at_every_broker() {
    check_rows(&rows()).await;
}

async fn check_rows(rows: &[Row]) {
    let world = World::get().await;
    let mut callers = BTreeMap::new();
    for principal in Principal::insufficient()
        .into_iter()
        .chain(rows.iter().flat_map(|row| row.need.least()))
    {
        for is_user in [false, true] {
            if let Entry::Vacant(entry) = callers.entry((principal, is_user)) {
                entry.insert(principal.create(&world, is_user).await.unwrap());
            }
        }
    }
    check_callers(world, callers, rows, &Role::ALL).await;
}

async fn check_callers(
    world: World,
    callers: BTreeMap<(Principal, bool), Caller>,
    rows: &[Row],
    roles: &[Role],
) {
    let matrix = Matrix {
        shared: world.fixture().await.unwrap(),
        world,
        callers,
    };
    let cells = rows
        .iter()
        .flat_map(|row| roles.iter().map(move |role| (row, *role)));
    let checks = futures::stream::iter(cells).map(async |(row, role)| {
        matrix
            .check(row, role)
            .await
            .with_context(|| format!("{} at {role:?}", row.name()))
    });
    assert_all(checks.buffer_unordered(ROWS_AT_ONCE).collect().await);
}

/// Asserts that every authorization check in `results` passed. All failures are reported together,
/// because the pattern of failures usually points to the cause.
#[track_caller]
fn assert_all(results: Vec<Result<()>>) {
    let failures: Vec<_> = results
        .iter()
        .filter_map(|result| Some(format!("{:#}", result.as_ref().err()?)))
        .collect();
    assert!(
        failures.is_empty(),
        "{} of {} failed:\n{}",
        failures.len(),
        results.len(),
        failures.join("\n")
    );
}

struct Matrix {
    world: World,
    /// The clients that send the requests. The key is the principal, and whether the client
    /// authenticates as an OIDC user instead of a service account.
    callers: BTreeMap<(Principal, bool), Caller>,
    /// The topic and group that are shared by all operations that change nothing.
    shared: Fixture,
}

impl Matrix {
    async fn check(&self, row: &Row, role: Role) -> Result<()> {
        let via = self.world.broker(role);
        let mut fixture = Some(self.fixture(row, via).await?);
        let refused = fixture.as_ref().unwrap();
        let before = self.world.snapshot(refused).await?;
        for principal in Principal::insufficient()
            .into_iter()
            .filter(|principal| !row.need.is_met_by(*principal))
        {
            let outcome = send(
                &self.callers[&(principal, role == USERS_AT)],
                via,
                row,
                refused,
            )
            .await?;
            ensure!(
                is_refusal(row, refused, principal, &outcome),
                "{principal} got {outcome}"
            );
        }
        let after = self.world.snapshot(refused).await?;
        ensure!(
            before == after,
            "refused requests changed\n  {before}\nto\n  {after}"
        );
        for principal in row.need.least() {
            let fixture = match fixture.take() {
                Some(unchanged) => unchanged,
                None => self.fixture(row, via).await?,
            };
            let outcome = send(
                &self.callers[&(principal, role == USERS_AT)],
                via,
                row,
                &fixture,
            )
            .await?;
            ensure!(
                is_service(row, &fixture, role, &outcome),
                "{principal} got {outcome}"
            );
        }
        Ok(())
    }

    async fn fixture(&self, row: &Row, via: u32) -> Result<Fixture> {
        if row.is_read_only() {
            return Ok(self.shared.clone());
        }
        let mut fixture = self.world.fixture().await?;
        fixture.configures_group = row.configures_group;
        if let Some((operation, body)) = row.preparation {
            self.world
                .admin
                .call(via, &fixture.fill(operation), &fixture.json(body))
                .await?;
        }
        if row.has_transaction {
            fixture.begin_transaction(&self.world.admin).await?;
        }
        if row.has_member {
            let api = match row.operation {
                Operation::Kafka(Api::ConsumerGroupDescribe) => Api::ConsumerGroupHeartbeat,
                _ => Api::JoinGroup,
            };
            fixture.join_with(api, &self.world.admin, via).await?;
        }
        Ok(fixture)
    }
}

fn is_refusal(row: &Row, fixture: &Fixture, principal: Principal, outcome: &Outcome) -> bool {
    let is_hidden = |body: &str| {
        row.lists
            .is_some_and(|name| !body.contains(&fixture.fill(name)))
    };
    match outcome {
        Outcome::Http { body, .. } | Outcome::Kafka { body, .. } if body.contains(SECRET_VALUE) => {
            false
        }
        Outcome::Http { status, .. } if principal == Principal::Anonymous => *status == 401,
        Outcome::Http { status, body } => *status == 403 || (*status == 200 && is_hidden(body)),
        Outcome::Kafka { code, body } => {
            let may_use_group =
                matches!(principal, Principal::Team { group, .. } if group & READ != 0);
            DENIED.contains(code)
                || (*code == 0 && is_hidden(body))
                || (row.has_member && may_use_group && REJOIN.contains(code))
        }
        Outcome::Disconnected => principal == Principal::Anonymous,
    }
}

fn is_service(row: &Row, fixture: &Fixture, role: Role, outcome: &Outcome) -> bool {
    let is_shown = |body: &str| {
        row.lists
            .is_none_or(|name| body.contains(&fixture.fill(name)))
    };
    match outcome {
        Outcome::Http { status, body } => {
            i32::from(*status) == row.result.unwrap_or(200) && is_shown(body)
        }
        Outcome::Kafka {
            code: NOT_LEADER, ..
        } => role != Role::Leader,
        Outcome::Kafka { code, body } => {
            // A broker reports log sizes only for its own replicas, and only the leader has a
            // replica of the test topic. The DescribeLogDirs response of any other broker therefore
            // omits the topic.
            let has_none = matches!(row.operation, Operation::Kafka(Api::DescribeLogDirs))
                && role != Role::Leader;
            i32::from(*code) == row.result.unwrap_or(0) && (is_shown(body) || has_none)
        }
        Outcome::Disconnected => false,
    }
}

async fn send(caller: &Caller, via: u32, row: &Row, fixture: &Fixture) -> Result<Outcome> {
    let route = match row.operation {
        Operation::Http(route) => route,
        Operation::Kafka(api @ (Api::ListGroups | Api::ListTransactions)) => {
            return list(caller, api, fixture).await;
        }
        Operation::Kafka(api) => return send_kafka(caller, via, api, fixture).await,
    };
    let operation = fixture
        .fill(&[row.instead.unwrap_or(route), row.query].concat())
        .replace("{via}", &via.to_string());
    let path = operation.split_once(' ').unwrap().1;
    if route.ends_with("/stream") {
        return Ok(Outcome::Http {
            status: caller.stream(via, path).await?.status().as_u16(),
            body: String::new(),
        });
    }
    let body = if row.body.is_empty() {
        NO_BODY.clone()
    } else {
        fixture.json(row.body)
    };
    let response = caller.send(via, &operation, &body).await?;
    let mut status = response.status;
    let mut body = response.text();
    if status == 200 && path.starts_with("/export/") {
        body = serde_json::to_string(&caller.pages(via, path).await?)?;
    }
    if status == 200 && route.ends_with(":batch") {
        let results = response.json()["results"].clone();
        status = items(&results)
            .first()
            .and_then(|first| first["status"].as_u64())
            .context("no result")?
            .try_into()?;
    }
    Ok(Outcome::Http { status, body })
}

/// Sends ListGroups or ListTransactions to every broker and merges the results, as Kafka clients
/// do. Each broker lists only the groups or transactions that it coordinates.
async fn list(caller: &Caller, api: Api, fixture: &Fixture) -> Result<Outcome> {
    let mut merged = String::new();
    for via in caller.cluster.ids() {
        match send_kafka(caller, via, api, fixture).await? {
            Outcome::Kafka { code: 0, body } => merged += &body,
            refused => {
                ensure!(
                    merged.is_empty(),
                    "only broker {via} responded with {refused}"
                );
                return Ok(refused);
            }
        }
    }
    Ok(Outcome::Kafka {
        code: 0,
        body: merged,
    })
}

async fn send_kafka(caller: &Caller, mut via: u32, api: Api, fixture: &Fixture) -> Result<Outcome> {
    until("a final error code", async || {
        let Ok(response) = fixture
            .request(api)
            .send(&mut caller.connect(via).await?, api)
            .await
        else {
            return Ok(Outcome::Disconnected);
        };
        if response.code == NOT_COORDINATOR {
            via = via % 3 + 1;
        }
        let is_final = !RETRIABLE.contains(&response.code)
            || (response.code == NOT_LEADER && via != fixture.leader);
        ensure!(is_final, "error code {}", response.code);
        Ok(Outcome::Kafka {
            code: response.code,
            body: String::from_utf8_lossy(&response.body).into_owned(),
        })
    })
    .await
}
