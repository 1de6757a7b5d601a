//! The model test's operations that read with filters, tokens for end users and selectors, and the
//! scripted sequence that combines them with recreated topics, added partitions and a purge.

use super::caller::until;
use super::followers::{Reader, Wanted};
use super::operation::{Action, Ending, Operation, Protocol};
use super::record::{Headers, Key, Payload, Sample};
use super::run::{Run, TOPICS};
use anyhow::{Context, Result, ensure};
use pubsub_tests::cluster::await_condition::scaled;
use pubsub_tests::http::items;
use pubsub_tests::kafka::transactions::Version;
use pubsub_tests::sse::{Event, EventStream};
use serde_json::{Value, json};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(30);
const RECONNECTIONS_MAX: usize = 20;

pub(super) fn script() -> Vec<Operation> {
    let samples = || {
        vec![
            Sample(Key::Text, Payload::Json, Headers::Repeated),
            Sample(Key::None, Payload::Text, Headers::Text),
            Sample(Key::Empty, Payload::Binary, Headers::None),
            Sample(Key::Text, Payload::Null, Headers::Text),
            Sample(Key::Binary, Payload::Json, Headers::Text),
        ]
    };
    let publish = |protocol, pick| Action::Publish {
        protocol,
        samples: samples(),
        pick,
    };
    let recreate = |protocol, partitions| Action::Recreate {
        protocol,
        partitions,
        murmur2: false,
    };
    let take = |priority| Action::TakeSelected { queue: 0, priority };
    let transact = Action::Transact {
        version: Version::Two,
        samples: samples(),
        pick: 0,
    };
    let (http, kafka) = (Protocol::Http, Protocol::Kafka);
    let purge = Action::Purge {
        protocol: http,
        pick: 1,
    };

    let actions = [
        (0, publish(http, 0)),
        (1, publish(kafka, 1)),
        (0, Action::FollowSelector),
        (1, Action::ReadFiltered),
        (0, take(true)),
        (0, take(false)),
        // The new topic has the offsets that the readers have already seen in the old one.
        (0, recreate(kafka, 2)),
        (0, publish(kafka, 0)),
        (0, Action::FollowSelector),
        (0, Action::ReadFiltered),
        (0, take(false)),
        (1, Action::AddPartition { protocol: http }),
        (1, publish(http, 2)),
        (0, transact),
        (0, Action::FollowSelector),
        (0, Action::EndTransaction(Ending::Abort)),
        (0, publish(http, 1)),
        (0, purge),
        (0, Action::ReadFiltered),
        (0, Action::FollowSelector),
        (1, recreate(http, 1)),
        (1, publish(http, 0)),
        (0, take(true)),
    ];
    let brokers = [1, 2, 3].into_iter().cycle();
    let operations = actions.into_iter().zip(brokers);
    operations
        .map(|((topic, action), via)| Operation { topic, via, action })
        .collect()
}

impl Run {
    /// Returns a pattern that matches the run's topics, but not their dead-letter topics.
    pub(super) fn pattern(&self) -> String {
        format!("{}-topic*", self.tenant)
    }

    /// Returns the topic that a record or a response names. It must be one of `topics`.
    pub(super) fn topic_among(&self, topics: &[usize], found: &Value) -> Result<usize> {
        let name = &found["topic"];
        let mut topics = topics.iter().copied();
        let topic = topics.find(|topic| *name == self.topics[*topic].name);
        topic.with_context(|| format!("{name} was not requested"))
    }

    /// Reads and streams a topic with each kind of filter, and with a token for an end user.
    pub(super) async fn read_filtered(&self, topic: usize) -> Result<()> {
        let base = format!("/topics/{}", self.topics[topic].name);
        let body = json!({"subject": self.tenant, "keys": ["key"]});
        let operation = format!("POST {base}/tokens");
        let issued = self.caller.call(self.via, &operation, &body).await?;
        let token = format!("&token={}", issued["token"].as_str().context("no token")?);

        for (wanted, query) in [
            (Wanted::Key, Wanted::Key.query()),
            (Wanted::Header, Wanted::Header.query()),
            (Wanted::Key, token.as_str()),
        ] {
            for partition in 0..self.topics[topic].partitions.len() {
                let path = format!("{base}/records?partition={partition}{query}");
                self.scan(Reader::new(wanted), &path, topic, partition)
                    .await?;
            }

            let path = format!("{base}/records?last=7{query}");
            until("the history has all records", async || {
                self.check_history(Reader::new(wanted), &path, topic).await
            })
            .await?;

            let path = format!("{base}/stream?from=earliest&format=compact{query}");
            self.stream(&mut Reader::new(wanted), &path, &[topic])
                .await?;
        }
        Ok(())
    }

    /// Continues the readers that resume throughout the run, until they have all records.
    pub(super) async fn follow_selector(&mut self) -> Result<()> {
        let mut followers = std::mem::take(&mut self.followers);

        let topics = Vec::from_iter(0..TOPICS);
        for [of_poll, of_stream] in &mut followers.of_pattern {
            let query = format!("topics={}{}", self.pattern(), of_poll.wanted.query());
            self.poll_selector(of_poll, &query, &topics)
                .await
                .context("in a poll of a pattern")?;
            self.stream(of_stream, &format!("/stream?{query}"), &topics)
                .await
                .context("in a stream of a pattern")?;
        }
        for (topic, pages) in followers.pages.iter_mut().enumerate() {
            for (page, format) in pages.iter_mut().zip(["full", "compact"]) {
                let (name, query) = (&self.topics[topic].name, page.wanted.query());
                let path = format!("/topics/{name}/stream?format={format}{query}");
                self.stream(page, &path, &[topic])
                    .await
                    .context("in the stream of a page")?;
            }
        }

        for (reason, situation) in [
            ("deleted", "a resumed stream has missed deleted records"),
            ("compacted", "a resumed stream may have missed tombstones"),
            ("replaced", "a stream resumes in a replaced topic"),
            (
                "truncated",
                "a stream resumes in a log that has lost records",
            ),
        ] {
            self.reach(situation, followers.have_had_gap(reason));
        }
        self.followers = followers;
        Ok(())
    }

    /// Takes jobs from both topics. With `priority`, topic 1 comes first (W5).
    pub(super) async fn take_selected(&mut self, queue: usize, priority: bool) -> Result<()> {
        let selector = format!("{},{}", self.topics[1].name, self.pattern());
        let source = json!({"topics": selector, "priority": priority});

        let topics: &[usize] = if priority && self.was_calm && self.topics[1].must_deliver(queue) {
            &[1]
        } else {
            &[0, 1]
        };
        self.take_from(source, topics, queue, 3).await
    }

    async fn scan(
        &self,
        mut reader: Reader,
        path: &str,
        topic: usize,
        partition: usize,
    ) -> Result<()> {
        let mut from = json!(0);
        let expects_more = |reader: &Reader| {
            let required = reader.required(self, topic);
            required.iter().any(|position| position.0 == partition)
        };

        loop {
            let path = format!("{path}&from={from}&max_records=1000");
            let page = self.page(&path, expects_more(&reader)).await?;
            for found in items(&page["records"]) {
                reader.receive(self, topic, found)?;
            }

            from = page["next_offset"].clone();
            if !expects_more(&reader) {
                return Ok(());
            }
        }
    }

    /// Pages back to the start of a topic, which must give what a scan gives (F2).
    async fn check_history(&self, mut reader: Reader, path: &str, topic: usize) -> Result<()> {
        let mut pages = vec![self.caller.get(self.via, path).await?];
        while let Some(before) = pages.last().and_then(|page| page["before"].as_str()) {
            let path = format!("{path}&before={before}");
            pages.push(self.caller.get(self.via, &path).await?);
        }

        for found in pages.iter().rev().flat_map(|page| items(&page["records"])) {
            reader.receive(self, topic, found)?;
        }
        let missing = reader.required(self, topic);
        ensure!(missing.is_empty(), "{path} lacks {missing:?}");
        Ok(())
    }

    async fn poll_selector(
        &self,
        reader: &mut Reader,
        query: &str,
        topics: &[usize],
    ) -> Result<()> {
        loop {
            let mut path = format!("/poll?{query}&timeout_ms=0");
            if !reader.resume_at.is_empty() {
                path = format!("{path}&position={}", reader.resume_at);
            }
            let page = self.page(&path, reader.expects_more(self, topics)).await?;
            let mut gaps = items(&page["gaps"]).iter();
            if gaps.any(|gap| reader.note_gap(self, gap)) {
                continue;
            }
            for found in items(&page["records"]) {
                reader.receive(self, self.topic_among(topics, found)?, found)?;
            }

            reader.resume_at = page["position"].as_str().context("no position")?.to_owned();
            if !reader.expects_more(self, topics) {
                reader.note_caught_up(self, topics);
                return Ok(());
            }
        }
    }

    /// Reads one page. If it must have records, waits for them or a gap, because a follower learns
    /// of a commit later than the leader.
    async fn page(&self, path: &str, has_records: bool) -> Result<Value> {
        until("the wanted records", async || {
            let page = self.caller.get(self.via, path).await?;
            let is_empty = items(&page["records"]).is_empty() && page["gaps"].is_null();
            ensure!(!has_records || !is_empty, "{page}");
            Ok(page)
        })
        .await
    }

    async fn stream(&self, reader: &mut Reader, path: &str, topics: &[usize]) -> Result<()> {
        let stream = self.open_stream(reader, path).await?;
        self.continue_stream(stream, reader, path, topics).await
    }

    /// Opens a stream at every broker, and publishes a record that all of them must deliver.
    pub(super) async fn stream_live(
        &mut self,
        topic: usize,
        sample: Sample,
        pick: usize,
    ) -> Result<()> {
        let mut open = Vec::new();
        let filters = [Wanted::All, Wanted::Key, Wanted::Header]
            .into_iter()
            .cycle();
        for (via, wanted) in self.caller.cluster.ids().into_iter().zip(filters) {
            self.via = via;
            let name = &self.topics[topic].name;
            let path = format!("/topics/{name}/stream?from=earliest{}", wanted.query());
            let reader = Reader::new(wanted);
            open.push((self.open_stream(&reader, &path).await?, reader, path));
        }

        self.publish(topic, Protocol::Kafka, vec![self.sample(sample)], pick)
            .await?;
        for (stream, mut reader, path) in open {
            self.continue_stream(stream, &mut reader, &path, &[topic])
                .await?;
        }
        Ok(())
    }

    async fn open_stream(&self, reader: &Reader, path: &str) -> Result<EventStream> {
        let mut next_broker = self.caller.rotation(self.via);
        until("the stream opens", async || {
            self.caller
                .stream(next_broker(), path, &reader.resume_at)
                .await
        })
        .await
    }

    /// Reads until the reader has all records. After a fault it reconnects, as a browser does.
    async fn continue_stream(
        &self,
        mut stream: EventStream,
        reader: &mut Reader,
        path: &str,
        topics: &[usize],
    ) -> Result<()> {
        let mut reconnections = 0;
        while reader.expects_more(self, topics) {
            let event = next_record_or_gap(&mut stream).await;
            reader.resume_at.clone_from(&stream.last_id);
            let Event { kind, data, .. } = match event {
                Err(_) if !self.was_calm && reconnections < RECONNECTIONS_MAX => {
                    reconnections += 1;
                    // A stopping broker ends every stream at once, and says when to come back.
                    let pause = std::time::Duration::from_millis(stream.retry_ms.unwrap_or(0));
                    tokio::time::sleep(pause).await;
                    stream = self.open_stream(reader, path).await?;
                    continue;
                }
                event => event?,
            };

            if kind == "gap" {
                if reader.note_gap(self, &data) {
                    stream = self.open_stream(reader, path).await?;
                }
                continue;
            }

            let topic = match topics {
                [only] => *only,
                _ => self.topic_among(topics, &data)?,
            };
            reader.check_announced(self, topic, &data)?;
            reader.receive(self, topic, &data)?;
        }
        reader.note_caught_up(self, topics);
        Ok(())
    }
}

async fn next_record_or_gap(stream: &mut EventStream) -> Result<Event> {
    let until = tokio::time::Instant::now() + scaled(TIMEOUT);
    loop {
        let event = stream.next(until - tokio::time::Instant::now()).await?;
        let event = event.context("the stream ended before a record")?;
        if event.kind == "record" || event.kind == "gap" {
            return Ok(event);
        }
    }
}
