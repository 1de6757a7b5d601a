//! DescribeCluster and DescribeAcls.

use super::*;
use pubsub_client::peer_auth::PeerSecret;
use pubsub_client::ticket;
use pubsub_core::access::Subject;
use pubsub_tests::cluster::SECRET;
use pubsub_tests::http::Content;
use serde_json::json;

const SECURITY_DISABLED: i16 = 54;
const BROKERS: i8 = 1;

/// Returns the error code, the controller and the brokers. Each broker is a tuple of its id, its
/// port and whether it is fenced.
async fn describe(
    connection: &mut Connection,
    endpoint_type: i8,
    fenced: bool,
) -> (i16, i32, Vec<(i32, i32, bool)>) {
    call(
        connection,
        (Api::DescribeCluster, 2),
        |to| to.i8(0).i8(endpoint_type).i8(fenced.into()),
        |from| {
            let code = code(from)?;
            let _endpoint_type = from.i8()?;
            let id = from.string()?;
            let controller = from.i32()?;
            assert_eq!(id.is_empty(), code != 0);
            let brokers = from.list(|from| {
                let id = from.i32()?;
                let _host = from.string()?;
                let port = from.i32()?;
                let _rack = from.nullable_string()?;
                Ok(((id, port, from.bool()?), from.tags()?).0)
            })?;
            assert_eq!(from.i32()?, i32::MIN, "the permissions were not requested");
            Ok((code, controller, brokers.unwrap()))
        },
    )
    .await
}

/// Sends DescribeAcls. Returns the error code, and the ACL entries that allow the write operation.
async fn writers(connection: &mut Connection) -> (i16, Vec<String>) {
    call(
        connection,
        (Api::DescribeAcls, 3),
        |to| {
            to.i8(1)
                .nullable_string(None)
                .i8(1)
                .nullable_string(None)
                .nullable_string(None)
                .i8(4)
                .i8(1)
        },
        |from| {
            let code = code(from)?;
            let resources = from.list(|from| {
                let resource = (from.i8()?, from.string()?, from.i8()?);
                let entries = from.list(|from| {
                    Ok((
                        (from.string()?, from.string()?, from.i8()?, from.i8()?),
                        from.tags()?,
                    )
                        .0)
                })?;
                from.tags()
                    .map(|()| format!("{resource:?} {:?}", entries.unwrap()))
            })?;
            Ok((code, resources.unwrap()))
        },
    )
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn a_dead_broker_is_listed_only_on_request_and_the_outside_port_shows_one_broker() {
    let cluster = Arc::new(Cluster::ready(settings()).await);
    let outside = open_outside_port(&cluster, 2).await;
    let only = vec![(0, outside.port().into(), false)];
    assert_eq!(
        describe(&mut Connection::open(outside).await.unwrap(), BROKERS, true).await,
        (0, 0, only)
    );

    let mut kafka = connect(&cluster, 1).await;
    assert_eq!(describe(&mut kafka, 2, false).await, (114, -1, vec![]));
    assert_eq!(describe(&mut kafka, 9, false).await, (115, -1, vec![]));
    assert_eq!(writers(&mut kafka).await, (SECURITY_DISABLED, vec![]));

    cluster.kill9(3);
    let all = [1, 2, 3_u32].map(|id| {
        (
            id.cast_signed(),
            i32::from(cluster.place(id).kafka.port()),
            id == 3,
        )
    });
    eventually(
        "the live brokers are listed, and one of them is the controller",
        TIMEOUT,
        async || {
            let (code, controller, brokers) = describe(&mut kafka, BROKERS, false).await;
            ensure!(
                code == 0 && [1, 2].contains(&controller) && brokers == all[..2],
                "{controller} {brokers:?}"
            );
            Ok(())
        },
    )
    .await;
    assert_eq!(describe(&mut kafka, BROKERS, true).await.2, all);
}

#[tokio::test(flavor = "multi_thread")]
async fn grants_appear_as_acls_without_their_tokens() {
    let environment = vec![("PUBSUB_AUTH".to_owned(), "on".to_owned())];
    let cluster = Cluster::ready(Settings {
        brokers: 1,
        voters: vec![1],
        environment,
        ..settings()
    })
    .await;
    let token = ticket::issue(
        &PeerSecret::new(SECRET).unwrap(),
        Subject::Administrator,
        Duration::from_secs(3_600),
    );
    let grant = json!({
        "tokens": [{"sha256": "ab".repeat(32)}], "service_accounts": ["shop/web"], "topics": ["orders*"], "allow": ["publish"],
    });
    let content =
        Content::json(grant.to_string()).with("authorization", &format!("Bearer {token}"));
    Http::new()
        .send(
            "PUT",
            &format!("{}/admin/grants/shop", cluster.url(1)),
            content,
        )
        .await
        .unwrap()
        .expect(200);
    let mut kafka = Connection::authenticated(cluster.place(1).kafka, &token)
        .await
        .unwrap();
    let expected =
        r#"(2, "orders", 4) [("Grant:shop", "*", 4, 3), ("ServiceAccount:shop/web", "*", 4, 3)]"#;
    assert_eq!(writers(&mut kafka).await, (0, vec![expected.to_owned()]));
}
