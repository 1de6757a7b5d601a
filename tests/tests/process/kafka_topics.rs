//! Topic settings through Kafka's protocol, on real brokers.

mod defaults;
mod effects;
mod partitioner;
mod settings;

use anyhow::ensure;
use pubsub_core::kafka::Api;
use pubsub_core::kafka::codec::{Malformed, Reader, Writer};
use pubsub_tests::cluster::await_condition::eventually;
use pubsub_tests::cluster::process::binary;
use pubsub_tests::cluster::shared::Shared;
use pubsub_tests::cluster::topic::{Topic, unique};
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Answer, Content, Http};
use pubsub_tests::kafka::Connection;
use serde_json::Value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use uuid::Uuid;

static CLUSTER: Shared = Shared::new(|| Settings {
    kafka: true,
    ..Settings::default()
});

const WAIT_MAX: Duration = Duration::from_secs(90);

/// The operations of IncrementalAlterConfigs.
const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

type Pairs<'a> = &'a [(&'a str, &'a str)];

/// A topic of a CreateTopics request.
#[derive(Clone, Copy, Debug)]
struct NewTopic<'a> {
    name: &'a str,
    partitions: i32,
    replication_factor: i16,
    assignments: &'a [(i32, &'a [i32])],
    settings: Pairs<'a>,
    validate_only: bool,
}

impl<'a> NewTopic<'a> {
    fn new(name: &'a str, settings: Pairs<'a>) -> Self {
        Self {
            name,
            partitions: -1,
            replication_factor: -1,
            assignments: &[],
            settings,
            validate_only: false,
        }
    }
}

#[derive(Debug)]
struct Created {
    id: Uuid,
    code: i16,
    message: String,
    shape: (i32, i16),
    configs: Configs,
}

/// The value and source of each setting, by its name.
#[derive(Debug, Default, PartialEq)]
struct Configs(BTreeMap<String, (String, i8)>);

impl Configs {
    /// Reads one topic setting from a response, and stores its value and source. Reads only the
    /// leading fields of the setting, which are the same in CreateTopics and DescribeConfigs
    /// responses.
    fn read_one(&mut self, from: &mut Reader<'_>) -> Result<(), Malformed> {
        let name = from.string()?;
        let value = from.string()?;
        let _read_only = from.i8()?;
        let source = from.i8()?;
        self.0.insert(name.to_owned(), (value.to_owned(), source));
        from.i8().map(drop)
    }

    /// Returns the settings that are set explicitly on the topic.
    fn set(&self) -> Vec<(&str, &str)> {
        let set = self.0.iter().filter(|(_, (_, source))| *source == 1);
        set.map(|(name, (value, _))| (name.as_str(), value.as_str()))
            .collect()
    }
}

/// A Kafka connection for admin requests. It sends each request in the newest API version.
struct Admin(Connection);

impl Admin {
    async fn at(cluster: &Cluster, broker: u32) -> Self {
        Self(Connection::open(cluster.place(broker).kafka).await.unwrap())
    }

    async fn create(&mut self, topic: NewTopic<'_>) -> Created {
        let response = self.0.call_any(Api::CreateTopics, 7, |to| {
            to.list(&[topic], |to, topic| {
                to.string(topic.name)
                    .i32(topic.partitions)
                    .i16(topic.replication_factor);
                to.list(topic.assignments, |to, (index, brokers)| {
                    to.i32(*index)
                        .list(brokers, |to, id| _ = to.i32(*id))
                        .tags();
                });
                write_pairs(to, topic.settings).tags();
            });
            to.i32(30_000).i8(topic.validate_only.into()).tags()
        });
        only(&response.await.unwrap(), |from| {
            let _name = from.string()?;
            let id = from.uuid()?;
            let code = from.i16()?;
            let message = from.nullable_string()?.unwrap_or_default().to_owned();
            let shape = (from.i32()?, from.i16()?);
            let mut configs = Configs::default();
            from.list(|from| configs.read_one(from).and_then(|()| from.tags()))?;
            Ok(Created {
                id,
                code,
                message,
                shape,
                configs,
            })
        })
    }

    /// Sends DescribeConfigs for the resource `name`, whose resource type is `kind`. Returns the
    /// error code, the settings, and the data type of each setting.
    async fn describe(&mut self, kind: i8, name: &str, wanted: &[&str]) -> (i16, Configs, Vec<i8>) {
        let response = self.0.call_any(Api::DescribeConfigs, 4, |to| {
            to.list(&[name], |to, name| {
                _ = to
                    .i8(kind)
                    .string(name)
                    .list(wanted, |to, key| _ = to.string(key))
                    .tags()
            });
            to.i8(1).i8(0).tags()
        });
        only(&response.await.unwrap(), |from| {
            let code = read_result(from)?;
            let mut configs = Configs::default();
            let types = from.list(|from| {
                configs.read_one(from)?;
                from.list(|from| Ok((from.string()?, from.string()?, from.i8()?, from.tags()?)))?;
                Ok((from.i8()?, from.nullable_string()?, from.tags()?).0)
            });
            Ok((code, configs, types?.unwrap()))
        })
    }

    async fn configs(&mut self, topic: &str) -> Configs {
        let (code, configs, _) = self.describe(2, topic, &[]).await;
        assert_eq!(code, 0);
        configs
    }

    async fn edit(
        &mut self,
        (kind, name): (i8, &str),
        edits: &[(i8, &str, &str)],
        validate_only: bool,
    ) -> i16 {
        let response = self.0.call_any(Api::IncrementalAlterConfigs, 1, |to| {
            to.list(&[name], |to, name| {
                to.i8(kind)
                    .string(name)
                    .list(edits, |to, (operation, name, value)| {
                        to.string(name)
                            .i8(*operation)
                            .nullable_string((*operation != DELETE).then_some(value))
                            .tags();
                    });
                to.tags();
            });
            to.i8(validate_only.into()).tags()
        });
        only(&response.await.unwrap(), read_result)
    }

    async fn replace(&mut self, topic: &str, settings: Pairs<'_>) -> i16 {
        let response = self.0.call_any(Api::AlterConfigs, 2, |to| {
            to.list(&[topic], |to, topic| {
                _ = write_pairs(to.i8(2).string(topic), settings).tags()
            })
            .i8(0)
            .tags()
        });
        only(&response.await.unwrap(), read_result)
    }

    async fn delete_by_id(&mut self, id: Uuid) -> i16 {
        let response = self.0.call_any(Api::DeleteTopics, 6, |to| {
            to.list(&[id], |to, id| {
                _ = to.nullable_string(None).uuid(*id).tags()
            })
            .i32(30_000)
            .tags()
        });
        only(&response.await.unwrap(), |from| {
            Ok((
                from.nullable_string()?,
                from.uuid()?,
                from.i16()?,
                from.nullable_string()?,
            )
                .2)
        })
    }
}

fn write_pairs<'a>(to: &'a mut Writer, pairs: Pairs<'_>) -> &'a mut Writer {
    to.list(pairs, |to, (name, value)| {
        _ = to.string(name).string(value).tags()
    })
}

fn read_result(from: &mut Reader<'_>) -> Result<i16, Malformed> {
    Ok((
        from.i16()?,
        from.nullable_string()?,
        from.i8()?,
        from.string()?,
    )
        .0)
}

/// Parses a Kafka response in the flexible format (with tagged fields) that has exactly one result.
/// Returns that result, and checks that no bytes are left over.
fn only<T>(response: &[u8], mut read: impl FnMut(&mut Reader<'_>) -> Result<T, Malformed>) -> T {
    let mut from = Reader::new(response, true);
    let _throttle_ms = from.i32().unwrap();
    let mut results = from
        .list(|from| Ok((read(from)?, from.tags()?).0))
        .unwrap()
        .unwrap();
    from.tags().unwrap();
    assert_eq!((results.len(), from.i8()), (1, Err(Malformed)));
    results.remove(0)
}

/// Creates a topic with one partition, and connects to its leader once the leader serves the
/// partition.
async fn led_topic(cluster: &Arc<Cluster>, settings: Pairs<'_>) -> (Topic, Admin) {
    let name = unique("settings");
    let created = Admin::at(cluster, 1)
        .await
        .create(NewTopic::new(&name, settings))
        .await;
    assert_eq!(created.code, 0, "{}", created.message);
    let topic = Topic::named(cluster, &name);
    let leader = eventually("the leader serves its partition", WAIT_MAX, async || {
        let mut leader = Admin::at(cluster, topic.leader().await).await;
        ensure!(leader.0.fetch(&name, 0, 0).await?.0 == 0);
        Ok(leader)
    });
    let leader = leader.await;
    (topic, leader)
}

async fn described(cluster: &Cluster, topic: &str) -> Value {
    Http::new()
        .get(&format!("{}/admin/topics/{topic}", cluster.url(1)))
        .await
        .unwrap()
        .expect(200)
}

async fn patch(cluster: &Cluster, topic: &str, body: &Value) -> Answer {
    let url = format!("{}/admin/topics/{topic}", cluster.url(1));
    Http::new()
        .send("PATCH", &url, Content::json(body.to_string()))
        .await
        .unwrap()
}

async fn pubsub(cluster: &Cluster, arguments: &[&str]) -> String {
    let mut command = tokio::process::Command::new(binary("pubsub"));
    let done = command
        .args(arguments)
        .env("PUBSUB_BROKERS", cluster.url(1))
        .output()
        .await
        .unwrap();
    assert!(done.status.success(), "{arguments:?}: {done:?}");
    String::from_utf8(done.stdout).unwrap()
}
