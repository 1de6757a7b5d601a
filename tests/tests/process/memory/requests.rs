//! The largest and the most deeply nested requests of every protocol. A broker serves or refuses each
//! within a cap on its memory, and meanwhile serves another client.

#[path = "../../../../core/src/kafka/tests/layouts.rs"]
mod layouts;
mod shapes;

use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::Writer;
use pubsub_core::limits::BODY_BYTES_MAX;
use pubsub_tests::cluster::await_condition::scaled;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use pubsub_tests::kafka::Connection;
use pubsub_tests::sqs;
use serde_json::{Value, json};
use shapes::{Description, Shape, hole};
use std::time::Duration;

/// The most that one request may add to a broker's memory.
const GROWTH_MIB_MAX: u64 = 160;
const TIMEOUT: Duration = Duration::from_secs(120);

struct Broker {
    cluster: Cluster,
    http: Http,
    /// The requests that took too much memory, or failed.
    faults: Vec<String>,
}

impl Broker {
    async fn start() -> Self {
        let variables = sqs::ENVIRONMENT.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let settings = Settings {
            brokers: 1,
            voters: vec![1],
            kafka: true,
            environment: variables.into(),
            ..Settings::default()
        };
        let broker = Self {
            cluster: Cluster::ready(settings).await,
            http: Http::new(),
            faults: Vec::new(),
        };
        broker.create("orders").await;
        broker.create("other").await;
        broker
    }

    async fn create(&self, topic: &str) {
        let url = format!(
            "{}/admin/topics?name={topic}&wait=ready",
            self.cluster.url(1)
        );
        self.http.post(&url).await.unwrap().expect(200);
    }

    fn file(&self, name: &str) -> String {
        format!("/proc/{}/{name}", self.cluster.pid(1).unwrap())
    }

    fn peak_mib(&self) -> u64 {
        let status = std::fs::read_to_string(self.file("status")).unwrap();
        let line = status.lines().find_map(|it| it.strip_prefix("VmHWM:"));
        let kib = line.unwrap().trim().trim_end_matches(" kB");
        kib.parse::<u64>().unwrap() >> 10
    }

    /// Runs a request beside another client's. `request` returns what is wrong with its outcome.
    async fn observe(&mut self, what: &str, request: impl Future<Output = Option<String>>) {
        // This resets the peak to the current size.
        std::fs::write(self.file("clear_refs"), "5").unwrap();
        let before = self.peak_mib();

        let url = format!("{}/topics/other/publish", self.cluster.url(1));
        let record = json!({"value": 1});
        let (fault, other) = tokio::join!(request, self.http.post_json(&url, &record));
        other.unwrap().expect(200);

        let growth = self.peak_mib().saturating_sub(before);
        let excess = (growth > GROWTH_MIB_MAX).then(|| format!("{growth} MiB"));
        let faults = fault.into_iter().chain(excess);
        self.faults
            .extend(faults.map(|it| format!("{what:.200}: {it:.200}")));
    }

    async fn send(&mut self, (method, path): (&str, &str), what: &str, content: Content) {
        let (http, url) = (self.http.clone(), format!("{}{path}", self.cluster.url(1)));
        let request = async {
            match http.try_send(method, &url, content, scaled(TIMEOUT)).await {
                Ok(response) => (response.status == 500).then(|| response.to_string()),
                Err(error) => Some(format!("{error:?}")),
            }
        };
        self.observe(&format!("{method} {path} {what}"), request)
            .await;
    }

    async fn send_shape(&mut self, route: (&str, &str), shape: &Shape) {
        for body in shape.bodies() {
            self.send(route, &shape.filled(1), Content::json(body))
                .await;
        }
    }

    fn finish(self) {
        assert!(self.faults.is_empty(), "{}", self.faults.join("\n"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_body_of_every_route_is_served_or_refused() {
    let mut broker = Broker::start().await;
    let url = format!("{}/openapi.json", broker.cluster.url(1));
    let description = Description(broker.http.get(&url).await.unwrap().expect(200));

    let mut count = 0;
    for (template, methods) in description.0["paths"].as_object().unwrap() {
        let segments = template.split('/').map(|segment| match segment {
            "{broker}" => "9",
            _ if segment.starts_with('{') => "orders",
            _ => segment,
        });
        let path = Vec::from_iter(segments).join("/");
        for (method, operation) in methods.as_object().unwrap() {
            let schema = &operation["requestBody"]["content"]["application/json"]["schema"];
            let shapes = Some(schema)
                .filter(|it| !it.is_null())
                .map(|it| description.shapes(it));
            for shape in shapes.into_iter().flatten() {
                broker
                    .send_shape((&method.to_uppercase(), &path), &shape)
                    .await;
                count += 1;
            }
        }
    }
    assert!(count > 100, "only {count} shapes");
    broker.finish();
}

/// The description leaves these out, or shows them as any value.
#[tokio::test(flavor = "multi_thread")]
async fn the_largest_publishes_and_batches_are_served_or_refused() {
    let mut broker = Broker::start().await;
    let publish = ("POST", "/topics/orders/publish");
    let templates = [
        (publish, json!({"value": hole()})),
        (publish, json!({"value": 1, "headers": {"a": hole()}})),
        (
            publish,
            json!({"value": 1, "kafka": {"timestamp_ms": 1, "header_order": hole()}}),
        ),
        (
            ("POST", "/admin/topics"),
            json!({"name": "new", "schema": {"enum": hole()}}),
        ),
        (("PUT", "/admin/account-keys"), json!({"keys": hole()})),
    ];
    for (route, template) in templates {
        for shape in Shape::of_items(&template, &[r#"{"a":0}"#, "\"\""]) {
            broker.send_shape(route, &shape).await;
        }
    }

    let list = |item: &str, count: usize| vec![item; count].join(",");
    let inner = format!(r#"{{"records":[{}]}}"#, list("{}", 99_999));
    let nested = format!(r#"{{"records":[{}]}}"#, list(&inner, 55));
    broker
        .send(publish, "nested records", Content::json(nested))
        .await;

    let line = "{\"value\":0}\n";
    let lines = Content::of(
        "application/x-ndjson",
        line.repeat(BODY_BYTES_MAX / line.len()),
    );
    broker.send(publish, "lines", lines).await;
    broker.finish();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_input_of_every_sqs_action_is_served_or_refused() {
    let mut broker = Broker::start().await;
    let url = broker.cluster.url(1);
    let with_target = |action: &str, body: String| {
        Content::of("application/x-amz-json-1.0", body)
            .with("x-amz-target", &format!("AmazonSQS.{action}"))
    };
    let create = with_target("CreateQueue", json!({"QueueName": "jobs"}).to_string());
    let queue = broker
        .http
        .send("POST", &url, create)
        .await
        .unwrap()
        .expect(200);

    let policy = |name: &str, text: String| json!({name: text});
    let arns = format!(
        r#"{{"sourceQueueArns":[{}0]}}"#,
        r#"{"a":0},"#.repeat(1_500_000)
    );
    let mut inputs = vec![
        (
            "SetQueueAttributes",
            "Attributes",
            policy("RedriveAllowPolicy", arns.clone()),
        ),
        (
            "SetQueueAttributes",
            "Attributes",
            policy(
                "RedrivePolicy",
                arns.replace("sourceQueueArns", "maxReceiveCount"),
            ),
        ),
    ];
    for (action, lists) in SQS_LISTS {
        inputs.extend(lists.iter().map(|list| (action, *list, hole())));
    }

    for (action, field, value) in inputs {
        let mut template =
            json!({"QueueUrl": queue["QueueUrl"], "QueueName": "jobs", "MessageBody": "a"});
        let is_hole = value == hole();
        template[field] = value;
        let bodies: Vec<String> = match is_hole {
            true => sqs_bodies(&template),
            false => vec![template.to_string()],
        };
        for body in bodies {
            let what = format!("{action} {field}");
            broker
                .send(("POST", "/"), &what, with_target(action, body))
                .await;
        }
    }
    broker.finish();
}

/// The lists and maps of the SQS actions. The other actions have none.
const SQS_LISTS: [(&str, &[&str]); 10] = [
    (
        "SendMessage",
        &["MessageAttributes", "MessageSystemAttributes"],
    ),
    ("SendMessageBatch", &["Entries"]),
    (
        "ReceiveMessage",
        &[
            "AttributeNames",
            "MessageAttributeNames",
            "MessageSystemAttributeNames",
        ],
    ),
    ("DeleteMessageBatch", &["Entries"]),
    ("ChangeMessageVisibilityBatch", &["Entries"]),
    ("CreateQueue", &["Attributes", "tags"]),
    ("GetQueueAttributes", &["AttributeNames"]),
    ("SetQueueAttributes", &["Attributes"]),
    ("TagQueue", &["Tags"]),
    ("UntagQueue", &["TagKeys"]),
];

fn sqs_bodies(template: &Value) -> Vec<String> {
    let shapes = Shape::of_items(template, &["{}", "\"\""]);
    let largest = shapes.iter().map(|shape| shape.bodies()[0].clone());
    largest
        .chain(shapes.iter().map(|shape| shape.filled(3_000)))
        .collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn the_largest_kafka_requests_are_served_or_refused() {
    /// Together with the other arrays, just below the limit of a request.
    const LONGEST: usize = 49_000;
    let mut broker = Broker::start().await;
    let address = broker.cluster.place(1).kafka;

    for (api, _, version, _) in Api::ALL {
        let words = Vec::from_iter(layouts::layout(api).rsplit(' '));
        let is_array = |word: &str| {
            ["[", "names", "indices", "numbers"]
                .iter()
                .any(|it| word.starts_with(it))
        };
        for place in (0..words.len()).filter(|place| is_array(words[*place])) {
            let shape = layouts::Shape {
                version,
                length: &|other| if other == place { LONGEST } else { 1 },
                is_distinct: true,
            };
            let request = async {
                let mut kafka = Connection::open(address).await.unwrap();
                let call = kafka.call_any(api, version, |to| {
                    shape.write(to, api);
                    to
                });
                // A broker refuses a request by closing its connection.
                let error = call.await.err()?;
                error
                    .is::<tokio::time::error::Elapsed>()
                    .then(|| error.to_string())
            };
            broker
                .observe(&format!("{api:?} {}", words[place]), request)
                .await;
        }
    }
    broker.finish();
}
