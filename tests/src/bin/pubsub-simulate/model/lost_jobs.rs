//! Decides what a failed request did to a queue, from the queue's list of open jobs.

use super::run::{ATTEMPTS_MAX, Run};
use super::state::{Job, Position, position_of};
use anyhow::{Context, Result, anyhow, bail};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pubsub_tests::http::items;
use serde_json::{Value, json};
use std::collections::BTreeSet;

/// The most jobs that one take delivers. Their delivery numbers are consecutive.
const TAKE_JOBS_MAX: u64 = 100;

/// The error that ends a run if no read can decide an unknown outcome. It indicates no bug.
#[derive(Debug)]
pub(super) struct Undecided;

impl std::fmt::Display for Undecided {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the outcome of a request is unknown")
    }
}

impl Run {
    /// Finds the jobs that were delivered in a response that never arrived. Each must have been
    /// deliverable. It is still in flight, or the broker has released it without counting it.
    pub(super) async fn adopt_lost_jobs(&mut self, topic: usize, queue: usize) -> Result<()> {
        for (position, found) in self.open_jobs(topic, queue).await? {
            let model = &self.topics[topic];
            let known = model.queues[queue].jobs.get(&position);
            let is_deleted = model.is_deleted(position);
            let is_in_flight = found["state"] == "in_flight";
            if matches!(known, Some(Job::InFlight { .. })) || (is_deleted && !is_in_flight) {
                continue;
            }

            if is_deleted {
                // The broker failed before it found the record missing, so the job would time out.
                let receipt = self.find_receipt(topic, queue, position).await?;
                self.report(topic, queue, json!({"done": [receipt]}))
                    .await?;
            } else if is_in_flight {
                let receipt = self.find_receipt(topic, queue, position).await?;
                let attempt = found["attempts"].as_u64().context("no attempts")?;
                self.topics[topic]
                    .deliver(queue, position, &receipt, attempt)
                    .with_context(|| {
                        format!("job {position:?} was delivered in a lost response")
                    })?;
                self.reach("a job is delivered in a lost response", true);
            } else if known.is_none() {
                self.topics[topic].queues[queue].set(position, Job::Waiting { next_attempt: 1 });
            }
        }
        Ok(())
    }

    /// Finds out what became of the jobs of a share session that broke. The job `accepted` may have
    /// been acknowledged.
    pub(super) async fn adopt_lost_session(
        &mut self,
        topic: usize,
        queue: usize,
        accepted: Option<Position>,
    ) -> Result<()> {
        self.caller.await_health().await?;
        let open = self.open_jobs(topic, queue).await?;
        for (position, job) in self.topics[topic].queues[queue].jobs.clone() {
            let attempt = match job {
                Job::InFlight { receipt, attempt } if receipt.is_empty() => attempt,
                Job::InFlight { .. } | Job::Waiting { .. } | Job::Finished => continue,
            };

            let job = match open.iter().find(|(other, _)| *other == position) {
                Some((_, found)) if found["state"] == "in_flight" => Job::InFlight {
                    receipt: self.find_receipt(topic, queue, position).await?,
                    attempt,
                },
                Some((_, found)) if found["state"] == "waiting" => Job::Waiting {
                    next_attempt: attempt + u64::from(found["attempts"] == attempt),
                },
                None if accepted == Some(position) && attempt == 1 => Job::Finished,
                _ => {
                    return Err(anyhow!("job {position:?} may be dead-lettered").context(Undecided));
                }
            };
            self.topics[topic].queues[queue].jobs.insert(position, job);
        }
        self.reach("a share session breaks", true);
        self.retake_if_compacted(topic).await
    }

    /// Returns the jobs that a closed share session released in their last attempt. Each must get a
    /// dead letter.
    pub(super) async fn finish_last_attempts(
        &mut self,
        topic: usize,
        queue: usize,
    ) -> Result<Vec<Position>> {
        let mut held = self.open_jobs(topic, queue).await?;
        held.retain(|(_, found)| found["state"] == "in_flight");

        let mut dead = Vec::new();
        for (position, job) in &mut self.topics[topic].queues[queue].jobs {
            if let Job::InFlight { receipt, attempt } = job
                && receipt.is_empty()
                && *attempt == ATTEMPTS_MAX
                && held.iter().all(|(other, _)| other != position)
            {
                *job = Job::Finished;
                dead.push(*position);
            }
        }
        Ok(dead)
    }

    async fn open_jobs(&self, topic: usize, queue: usize) -> Result<Vec<(Position, Value)>> {
        let model = &self.topics[topic];
        let path = format!(
            "/groups/{}/jobs?topic={}&limit=1000",
            model.queues[queue].group, model.name
        );
        let page = self.caller.get(self.via, &path).await?;
        items(&page["jobs"])
            .iter()
            .map(|job| Ok((position_of(job)?, job.clone())))
            .collect()
    }

    /// Guesses the receipt of a job in flight: it is the only one that can be renewed. A worker
    /// would wait for the visibility timeout instead, which is longer than the run.
    async fn find_receipt(
        &self,
        topic: usize,
        queue: usize,
        (partition, offset): Position,
    ) -> Result<String> {
        let group = &self.topics[topic].queues[queue].group;
        for first in self.logged_numbers(group).await?.into_iter().rev() {
            let guesses: Vec<_> = (first..first + TAKE_JOBS_MAX)
                .map(|delivery| format!("{partition}:{offset}:{delivery}"))
                .collect();
            let body = self.of_queue(topic, queue, json!({"renew": guesses}));
            let response = self.caller.send(self.via, "POST /ack", &body).await?.json();

            let refused = response["refused"]
                .as_array()
                .with_context(|| response.to_string())?;
            if let Some(receipt) = guesses
                .into_iter()
                .find(|it| refused.iter().all(|other| other != it))
            {
                return Ok(receipt);
            }
        }
        bail!("job {partition}:{offset} is in flight, but has no receipt")
    }

    /// Returns every number that the coordinators have logged about a group.
    async fn logged_numbers(&self, group: &str) -> Result<BTreeSet<u64>> {
        let mut numbers = BTreeSet::new();
        let replicas = self.caller.get(self.via, "/replicas/__groups").await?;
        for partition in 0..items(&replicas["partitions"]).len() {
            let mut from = json!(0);
            loop {
                let path = format!(
                    "/topics/__groups/records?partition={partition}&from={from}&key_prefix=q/{group}/"
                );
                let page = self.caller.get(self.via, &path).await?;
                for record in items(&page["records"]) {
                    let value = STANDARD.decode(record["value"].as_str().unwrap_or_default())?;
                    let words = str::from_utf8(&value)?.split(|it: char| !it.is_ascii_digit());
                    numbers.extend(words.flat_map(str::parse::<u64>));
                }
                if page["next_offset"] == from {
                    break;
                }
                from = page["next_offset"].clone();
            }
        }
        Ok(numbers)
    }
}
