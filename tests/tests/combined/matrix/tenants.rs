//! Runs every operation of the authorization matrix as a member of a tenant. The member must be
//! served for topics and groups whose names have the tenant's prefix, and rejected for all other
//! names.

use super::principals::{ALL, Principal};
use super::rows::{Operation, Row, rows};
use super::world::{Fixture, Role, World};
use super::{Matrix, ROWS_AT_ONCE, assert_all, is_refusal, is_service, send};
use crate::caller::Caller;
use anyhow::{Context, Result, ensure};
use futures::StreamExt;
use pubsub_core::kafka::Api;
use serde_json::json;
use std::collections::BTreeMap;

/// The permissions that a member of a tenant has on the tenant's topics and groups.
const MEMBER: Principal = Principal::Team {
    topic: ALL,
    group: ALL,
};

#[tokio::test(flavor = "multi_thread")]
async fn a_member_may_use_its_own_prefix_and_nothing_else() {
    let world = World::get().await;
    let shared = world.fixture().await.unwrap();
    let stranger = member_of(&world, &(world.unique("stranger") + "."))
        .await
        .unwrap();
    let shared_member = member_of(&world, &prefix(&shared)).await.unwrap();
    let matrix = Matrix {
        shared,
        world,
        callers: BTreeMap::new(),
    };
    // Skip the operations on `/admin/tenants`. They would create a second tenant whose prefix lies
    // within the prefix of the tenant under test.
    let rows: Vec<_> = rows()
        .into_iter()
        .filter(|row| !row.name().contains("/admin/tenants"))
        .collect();
    let checks = futures::stream::iter(&rows).map(async |row| {
        check(&matrix, row, &stranger, &shared_member)
            .await
            .with_context(|| row.name())
    });
    assert_all(checks.buffer_unordered(ROWS_AT_ONCE).collect().await);
}

async fn check(
    matrix: &Matrix,
    row: &Row,
    stranger: &Caller,
    shared_member: &Caller,
) -> Result<()> {
    let role = if row.route().is_some() {
        Role::Neither
    } else {
        Role::Leader
    };
    let via = matrix.world.broker(role);
    let fixture = matrix.fixture(row, via).await?;
    let member = match row.is_read_only() {
        true => shared_member.clone(),
        false => member_of(&matrix.world, &prefix(&fixture)).await?,
    };
    let is_served = row.need.is_met_by(MEMBER) && !chooses_brokers(row);
    let before = matrix.world.snapshot(&fixture).await?;
    for (who, caller, is_allowed) in [
        (
            "another tenant's member",
            stranger,
            row.need.is_met_by(Principal::OtherTeam),
        ),
        ("the member", &member, is_served),
    ] {
        if !is_allowed {
            let outcome = send(caller, via, row, &fixture).await?;
            ensure!(
                is_refusal(row, &fixture, Principal::OtherTeam, &outcome),
                "{who} got {outcome}"
            );
        }
    }
    let after = matrix.world.snapshot(&fixture).await?;
    ensure!(
        before == after,
        "refused requests changed\n  {before}\nto\n  {after}"
    );
    // Check that the member's request succeeds. Skip the operations that need no permission,
    // because they include the login steps, which an authenticated connection cannot repeat.
    if is_served && !row.need.is_met_by(Principal::Anonymous) {
        let outcome = send(&member, via, row, &fixture).await?;
        ensure!(
            is_service(row, &fixture, role, &outcome),
            "the member got {outcome}"
        );
    }
    Ok(())
}

fn chooses_brokers(row: &Row) -> bool {
    match row.operation {
        Operation::Http(route) => ["reassign", "replicas", "pin", "unpin"]
            .iter()
            .any(|end| route.contains(&format!("{{name}}/{end}"))),
        Operation::Kafka(api) => api == Api::AlterPartitionReassignments,
    }
}

fn prefix(fixture: &Fixture) -> String {
    fixture.topic.trim_end_matches("topic").to_owned()
}

/// Creates a tenant, and waits until every broker knows the tenant. Returns a client that
/// authenticates as the tenant's only member.
async fn member_of(world: &World, prefix: &str) -> Result<Caller> {
    let name = world.unique("tenant");
    let tenant =
        json!({"prefix": prefix, "members": {"service_accounts": [format!("shop/{name}")]}});
    let path = format!("/admin/tenants/{name}");
    let member = world.service_account(&name);
    world.admin.call(1, &format!("PUT {path}"), &tenant).await?;
    member
        .everywhere(&path, |found| found.status == 200)
        .await?;
    Ok(member)
}
