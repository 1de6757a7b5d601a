//! SCRAM users: their rights on every Kafka API, their secrets, revocation and re-authentication.

use super::check_callers;
use super::principals::Principal;
use super::rows::{Operation, rows};
use super::world::{Role, World};
use crate::caller::{Caller, NO_BODY, items};
use crate::scram::{Login, SHA_256, SHA_512};
use anyhow::Result;
use pubsub_core::kafka::Api;
use pubsub_tests::http::Answer;
use pubsub_tests::kafka::Connection;
use serde_json::json;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, BTreeSet};

const PASSWORD: &str = "correct horse";
const LOGIN_FAILED: i16 = 58;

/// Creates a grant that lets one user read `topic`, and waits until every broker knows it. Returns
/// the grant's name.
async fn grant(world: &World, user: &str, password: &str, topic: &str) -> Result<String> {
    let name = world.unique("scram");
    let users = json!([{"name": user, "password": password}]);
    let grant = json!({"scram_users": users, "topics": [topic], "allow": ["read"]});
    let operation = format!("PUT /admin/grants/{name}");
    let stored = world.admin.call(1, &operation, &grant).await?;
    assert_eq!(stored["scram_users"], json!([{"name": user}]));

    world
        .admin
        .everywhere("/admin/grants", |all| all.json().get(&name).is_some())
        .await?;
    Ok(name)
}

/// Returns a new user that is listed in the same grants as `account`.
async fn user_like(world: &World, account: &Caller) -> Result<String> {
    let user = world.unique("user");
    let session = account.get(1, "/session").await?;
    let all = world.admin.get(1, "/admin/grants").await?;
    for name in items(&session["grants"]) {
        let name = name.as_str().unwrap();
        let mut grant = all[name].clone();
        grant["scram_users"] = json!([{"name": user, "password": PASSWORD}]);
        let operation = format!("PUT /admin/grants/{name}");
        world.admin.call(1, &operation, &grant).await?;
    }

    // Unlike a service account, a user exists only while some grant lists it.
    grant(world, &user, PASSWORD, "unrelated").await?;
    Ok(user)
}

async fn open(world: &World, via: u32) -> Result<Connection> {
    Connection::open(world.admin.cluster.place(via).kafka).await
}

async fn connect(world: &World, via: u32, login: &Login) -> Result<Connection> {
    let mut kafka = open(world, via).await?;
    login.run(&mut kafka).await?;
    Ok(kafka)
}

async fn is_served(kafka: &mut Connection) -> bool {
    kafka.call(Api::Metadata, 1, |to| to.i32(0)).await.is_ok()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_scram_user_needs_exactly_its_grants_for_every_kafka_api() -> Result<()> {
    let world = World::get().await;
    let mut rows = rows();
    rows.retain(|row| matches!(row.operation, Operation::Kafka(_)));
    let mut principals = BTreeSet::from_iter(Principal::insufficient());
    principals.extend(rows.iter().flat_map(|row| row.need.least()));

    let mut callers = BTreeMap::new();
    for principal in principals {
        let mut caller = principal.create(&world, false).await?;
        let user = match principal {
            Principal::Anonymous | Principal::Administrator => None,
            _ => Some(user_like(&world, &caller).await?),
        };
        for (key, mechanism) in [(false, SHA_256), (true, SHA_512)] {
            let login = |name: &str| Login::new(mechanism, name, PASSWORD);
            caller.scram = user.as_deref().map(login);
            callers.insert((principal, key), caller.clone());
        }
    }

    check_callers(world, callers, &rows, &[Role::Leader, Role::Neither]).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_does_not_reveal_whether_a_scram_user_exists() -> Result<()> {
    let world = World::get().await;
    let user = world.unique("user");
    let login = Login::new(SHA_512, &user, "wrong");
    let observe = async |via: u32| {
        let challenge = login.challenge(&mut open(&world, via).await?).await?;
        let salt_and_iterations = challenge.split_once(',').unwrap().1.to_owned();
        let mut kafka = open(&world, via).await?;
        let refusal = login.run(&mut kafka).await.unwrap_err().to_string();
        anyhow::Ok((salt_and_iterations, refusal, is_served(&mut kafka).await))
    };

    let unknown = observe(2).await?;
    grant(&world, &user, PASSWORD, "unrelated").await?;

    assert_eq!(observe(3).await?, unknown);
    assert!(unknown.1.starts_with("error code 58") && !unknown.2);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_can_try_only_one_password() -> Result<()> {
    let world = World::get().await;
    let user = world.unique("user");
    grant(&world, &user, PASSWORD, "unrelated").await?;

    let mut kafka = open(&world, 1).await?;
    for password in ["wrong", PASSWORD] {
        let login = Login::new(SHA_256, &user, password);
        assert!(login.run(&mut kafka).await.is_err(), "{password}");
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_verifier_is_returned_only_for_a_backup_and_never_logged() -> Result<()> {
    let world = World::get().await;
    let user = world.unique("user");
    let name = grant(&world, &user, PASSWORD, "unrelated").await?;
    connect(&world, 1, &Login::new(SHA_256, &user, PASSWORD)).await?;

    let listed = world.admin.get(2, "/admin/grants").await?;
    assert_eq!(listed[&name]["scram_users"], json!([{"name": user}]));
    let content = world.admin.content(NO_BODY);
    let as_released = content.with("user-agent", "pubsub-client/0.3.0");
    let old = world
        .admin
        .send_content(2, "GET /admin/grants", as_released)
        .await?;
    assert_eq!(old.json()[&name].get("scram_users"), None);

    let export = "GET /admin/grants?verifiers=true";
    let stranger = Principal::OtherTeam.create(&world, false).await?;
    assert_eq!(stranger.send(2, export, NO_BODY).await?.status, 403);
    let exported = world.admin.call(2, export, NO_BODY).await?;
    let saved = &exported[&name]["scram_users"][0];
    assert_eq!(saved.get("password"), None);
    let key = saved["verifier"]["sha256"]["stored_key"].as_str().unwrap();
    for id in world.admin.cluster.ids() {
        let log = world.admin.cluster.whole_log(id);
        assert!(!log.contains(PASSWORD) && !log.contains(key));
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn users_with_one_name_share_no_rights_and_are_revoked_separately() -> Result<()> {
    let world = World::get().await;
    let fixture = world.fixture().await?;
    let user = world.unique("user");
    let own = grant(&world, &user, PASSWORD, &fixture.topic).await?;
    grant(&world, &user, "another", "unrelated").await?;
    let logins = [PASSWORD, "another"].map(|password| Login::new(SHA_256, &user, password));
    let mut owner = connect(&world, fixture.leader, &logins[0]).await?;
    let mut namesake = connect(&world, fixture.leader, &logins[1]).await?;

    let fetch = fixture.request(Api::Fetch);
    assert_eq!(fetch.send(&mut owner, Api::Fetch).await?.code, 0);
    assert_eq!(fetch.send(&mut namesake, Api::Fetch).await?.code, 29);

    let revoke = format!("DELETE /admin/grants/{own}");
    world.admin.send(1, &revoke, NO_BODY).await?;
    world
        .admin
        .everywhere("/admin/grants", |all| all.json().get(&own).is_none())
        .await?;
    assert!(!is_served(&mut owner).await && is_served(&mut namesake).await);
    assert!(connect(&world, fixture.leader, &logins[0]).await.is_err());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn reauthentication_changes_neither_the_principal_nor_the_mechanism() -> Result<()> {
    let world = World::get().await;
    let [ann, bob] = ["ann", "bob"].map(|name| world.unique(name));
    for user in [&ann, &bob] {
        grant(&world, user, PASSWORD, "unrelated").await?;
    }

    for (mechanism, user, is_accepted) in [
        (SHA_256, &ann, true),
        (SHA_256, &bob, false),
        (SHA_512, &ann, false),
    ] {
        let mut kafka = connect(&world, 1, &Login::new(SHA_256, &ann, PASSWORD)).await?;
        let again = Login::new(mechanism, user, PASSWORD).run(&mut kafka).await;
        assert_eq!(again.is_ok(), is_accepted, "{user} with {mechanism}");
        assert_eq!(is_served(&mut kafka).await, is_accepted);
    }

    let mut kafka = world.service_account(&ann).connect(1).await?;
    let other = world.service_account(&bob).token.unwrap();
    assert_eq!(kafka.authenticate(&other).await?.0, LOGIN_FAILED);
    assert!(!is_served(&mut kafka).await);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn reauthentication_accepts_a_rotated_static_token() -> Result<()> {
    let world = World::get().await;
    let name = world.unique("rotated");
    let [old, new] = ["old", "new"].map(|age| format!("pst_{name}-{age}-0123456789abcdef"));
    let hashes = [&old, &new].map(|token| {
        let digest = Sha256::digest(token);
        let hash: String = digest.iter().map(|byte| format!("{byte:02x}")).collect();
        json!({"sha256": hash})
    });

    let grant = json!({"tokens": hashes, "topics": ["unrelated"], "allow": ["read"]});
    let operation = format!("PUT /admin/grants/{name}");
    world.admin.call(1, &operation, &grant).await?;
    let is_known = |all: &Answer| all.json().get(&name).is_some();
    world.admin.everywhere("/admin/grants", is_known).await?;

    let mut kafka = world.admin.with_token(Some(old)).connect(1).await?;
    assert_eq!(kafka.authenticate(&new).await?.0, 0);
    assert!(is_served(&mut kafka).await);
    Ok(())
}
