//! Principals that present a client certificate. `tests/kafka/certificates` has real clients.

use super::check_callers;
use super::principals::{Principal, READ};
use super::rows::rows;
use super::world::{AUTHORITY, Role, World};
use crate::caller::{Caller, NO_BODY, items, until};
use anyhow::{Result, ensure};
use pubsub_core::kafka::Api;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// Returns a certificate's holder, and its grants. They name its subject and its URI in turn.
async fn holder(world: &World, principal: Principal) -> Result<(Caller, Vec<String>)> {
    let account = principal.create(world, false).await?;
    if matches!(principal, Principal::Anonymous | Principal::Administrator) {
        return Ok((account, Vec::new()));
    }

    let name = world.unique("holder");
    let names = [
        format!("CN={name},O=Shop"),
        format!("spiffe://shop.test/{name}"),
    ];
    let grants: Vec<String> =
        serde_json::from_value(account.get(1, "/session").await?["grants"].take())?;
    let mut all = world.admin.get(1, "/admin/grants").await?;
    for (grant, name) in grants.iter().zip(names) {
        all[grant]["certificates"] = json!([name]);
        let operation = format!("PUT /admin/grants/{grant}");
        world.admin.call(1, &operation, &all[grant]).await?;
    }

    let mut caller = account.with_token(None);
    caller.certificate = Some(AUTHORITY.client(&name)?);
    caller
        .everywhere("/session", |it| {
            items(&it.json()["grants"]).len() == grants.len()
        })
        .await?;
    Ok((caller, grants))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_needs_exactly_its_grants_for_every_operation() -> Result<()> {
    let world = World::get().await;
    let rows = rows();
    let mut principals = BTreeSet::from_iter(Principal::insufficient());
    principals.extend(rows.iter().flat_map(|row| row.need.least()));

    let mut callers = BTreeMap::new();
    for principal in principals {
        callers.insert((principal, true), holder(&world, principal).await?.0);
    }
    // This broker forwards the identity to the others.
    check_callers(world, callers, &rows, &[Role::Neither]).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn removing_the_last_grant_ends_a_kafka_connection() -> Result<()> {
    let world = World::get().await;
    let fixture = world.fixture().await?;
    let (caller, grants) = holder(&world, Principal::Wildcard(READ)).await?;
    let request = fixture.request(Api::Fetch);
    let mut kafka = caller.connect(fixture.leader).await?;
    assert_eq!(request.send(&mut kafka, Api::Fetch).await?.code, 0);

    for grant in grants {
        world
            .admin
            .send(1, &format!("DELETE /admin/grants/{grant}"), NO_BODY)
            .await?;
    }
    until("the connection ends", async || {
        ensure!(request.send(&mut kafka, Api::Fetch).await.is_err());
        Ok(())
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_certificate_yields_to_a_token_and_serves_no_other_site() -> Result<()> {
    let world = World::get().await;
    let (caller, _) = holder(&world, Principal::Wildcard(READ)).await?;
    for (name, value) in [
        ("authorization", "Bearer pst_unknown"),
        ("sec-fetch-site", "cross-site"),
    ] {
        let content = caller.content(NO_BODY).with(name, value);
        let response = caller.send_content(1, "GET /admin/topics", content).await?;
        assert_eq!(response.status, 401, "{response}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn released_clients_are_not_sent_the_field_that_they_reject() -> Result<()> {
    let world = World::get().await;
    holder(&world, Principal::Wildcard(READ)).await?;
    for (version, is_sent) in [("0.3.0", false), ("0.4.0", false), ("0.5.0", true)] {
        let content = world
            .admin
            .content(NO_BODY)
            .with("user-agent", &format!("pubsub-client/{version}"));
        let listed = world
            .admin
            .send_content(1, "GET /admin/grants", content)
            .await?;
        assert_eq!(listed.text().contains("certificates"), is_sent, "{version}");
    }
    Ok(())
}
