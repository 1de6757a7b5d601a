//! Tests of cross-origin protection. The tests imitate requests from web pages by setting the
//! headers that a browser would send.

use pubsub_tests::cluster::topic::unique;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Answer, Content, Http};

const NAMED: &str = "https://named.example";

/// Creates a topic with a request that an HTML form could send.
async fn create(cluster: &Cluster, id: u32, name: &str, headers: &[(&str, &str)]) -> Answer {
    let url = format!("{}/admin/topics?name={name}", cluster.url(id));
    let form = Content::of("text/plain", "");
    let content = headers
        .iter()
        .fold(form, |content, (name, value)| content.with(name, value));
    Http::new().send("POST", &url, content).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_from_elsewhere_changes_nothing() {
    let environment = vec![("PUBSUB_CORS_ORIGINS".to_owned(), NAMED.to_owned())];
    let cluster = Cluster::ready(Settings {
        environment,
        ..Settings::default()
    })
    .await;
    // Test every broker. The controller handles the request itself, and the other brokers would
    // forward it to the controller.
    for id in cluster.ids() {
        let name = unique("page");
        let own = cluster.url(id);
        let evil = "http://evil.example:8081";
        for headers in [
            &[("origin", evil)][..],
            &[("origin", evil), ("x-pubsub-forwarded", "2")],
            &[("origin", own.as_str()), ("sec-fetch-site", "cross-site")],
            // Simulate DNS rebinding, in which the attacker's host name resolves to the broker's
            // address. The browser then considers the request to be same-origin.
            &[
                ("origin", evil),
                ("host", "evil.example:8081"),
                ("sec-fetch-site", "same-origin"),
            ],
        ] {
            let problem = create(&cluster, id, &name, headers)
                .await
                .expect_problem(403, "FOREIGN_ORIGIN");
            assert!(
                problem["detail"]
                    .to_string()
                    .contains("PUBSUB_CORS_ORIGINS"),
                "{problem}"
            );
        }
        let url = format!("{own}/admin/topics/{name}");
        Http::new()
            .get(&url)
            .await
            .unwrap()
            .expect_problem(404, "TOPIC_NOT_FOUND");
        for headers in [
            &[][..],
            &[("origin", own.as_str())],
            &[("origin", NAMED), ("sec-fetch-site", "cross-site")],
        ] {
            create(&cluster, id, &unique("page"), headers)
                .await
                .expect(200);
        }
    }
    let register = Content::of("text/plain", "{}").with("origin", "http://evil.example");
    let url = format!("{}/register", cluster.discovery_url());
    Http::new()
        .send("POST", &url, register)
        .await
        .unwrap()
        .expect_problem(403, "FOREIGN_ORIGIN");
}

/// Sends a `GET` request, and returns the response's `Access-Control-Allow-Origin` header. A
/// browser lets only pages from that origin read the response.
async fn shown_to(url: &str, headers: &[(&str, &str)]) -> Option<String> {
    let content = headers
        .iter()
        .fold(Content::default(), |content, (name, value)| {
            content.with(name, value)
        });
    let answer = Http::new().send("GET", url, content).await.unwrap();
    answer
        .headers
        .get("access-control-allow-origin")
        .map(|origin| origin.to_str().unwrap().to_owned())
}

/// A web page that one broker served must be able to call the other brokers. The web console needs
/// this, because it switches to another broker when the broker that served it is down.
#[tokio::test(flavor = "multi_thread")]
async fn a_page_of_another_broker_reads_and_changes_and_its_neighbours_do_not() {
    let cluster = Cluster::ready(Settings::default()).await;
    let page = cluster.url(1);
    let own = [("origin", page.as_str()), ("sec-fetch-site", "same-site")];
    let leader = format!("{}/admin/leader", cluster.url(2));
    create(&cluster, 2, &unique("page"), &own).await.expect(200);
    assert_eq!(
        shown_to(&leader, &own).await.as_deref(),
        Some(page.as_str())
    );
    // Three requests must be rejected. The first comes from a page of another program on this
    // machine. The second has the broker's address as its origin, but with another scheme. The
    // third uses a foreign host name that resolves to the broker.
    let secure = page.replace("http:", "https:");
    for (origin, host) in [
        ("http://127.0.0.1:9", None),
        (secure.as_str(), None),
        (page.as_str(), Some("evil.example")),
    ] {
        let mut headers = vec![("origin", origin), ("sec-fetch-site", "same-site")];
        headers.extend(host.map(|host| ("host", host)));
        create(&cluster, 2, &unique("page"), &headers)
            .await
            .expect_problem(403, "FOREIGN_ORIGIN");
        assert_eq!(shown_to(&leader, &headers).await, None, "{headers:?}");
    }
}
