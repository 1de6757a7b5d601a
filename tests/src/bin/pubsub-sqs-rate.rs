//! Compares the jobs per second of the SQS API with those of `/publish` and `/take`.
//!
//! Three brokers run with authentication. Each client sends ten jobs, and then receives up to ten
//! while it finishes the previous ones. `/take` does both, and an SQS client sends two requests at
//! once. For comparison, a third measurement has SQS clients that send one request at a time.

#![allow(clippy::print_stdout, reason = "the figures are its output")]

use anyhow::{Result, ensure};
use clap::Parser;
use pubsub_core::access::Subject;
use pubsub_tests::cluster::await_condition::within;
use pubsub_tests::cluster::{Cluster, Settings};
use pubsub_tests::http::{Content, Http};
use pubsub_tests::quotas::{settings, token_of};
use pubsub_tests::sqs::{ENVIRONMENT, Key, sha256};
use serde::Deserialize;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const TOKEN: &str = "pst_of_the_benchmark";
const BATCH: usize = 10;
const JOB_BYTES: usize = 100;
const MEASUREMENT: Duration = Duration::from_secs(3);
const RATIO_MIN: f64 = 0.7;

/// Checks that the SQS API moves at least 0.7 times as many jobs as `/publish` and `/take`.
#[derive(Debug, Parser)]
struct Args {
    /// The `pubsub` program that runs the brokers.
    #[arg(long)]
    program: PathBuf,
    /// The number of rounds. Each measures every API.
    #[arg(long, default_value_t = 21, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// The number of concurrent clients, which are spread over the brokers.
    #[arg(long, default_value_t = 48)]
    clients: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Api {
    Take,
    Sqs,
    /// SQS, with one request at a time.
    SqsInTurn,
}

#[derive(Clone)]
struct Client {
    http: Http,
    url: String,
    key: Key,
    queue: String,
}

/// The parts of a response that a client needs. Parsing no more leaves the processors to the brokers.
#[derive(Deserialize)]
struct Jobs<'a> {
    #[serde(default, borrow, alias = "Messages")]
    records: Vec<Job<'a>>,
    #[serde(default, rename = "Failed")]
    failed: Vec<Value>,
}

#[derive(Deserialize)]
struct Job<'a> {
    #[serde(alias = "ReceiptHandle")]
    receipt: &'a str,
}

impl Client {
    /// Returns the receipts in the response, if it has any.
    async fn send(&self, path: &str, content: Content) -> Result<Vec<String>> {
        let url = format!("{}{path}", self.url);
        let response = self.http.send("POST", &url, content).await?;
        ensure!(response.status == 200, "{response}");

        let jobs: Jobs<'_> = serde_json::from_slice(&response.body)?;
        ensure!(jobs.failed.is_empty(), "{response}");
        Ok(jobs.records.iter().map(|job| job.receipt.into()).collect())
    }

    async fn post(&self, path: &str, body: &str) -> Result<Vec<String>> {
        self.send(path, bearing(TOKEN, body)).await
    }

    async fn sqs(&self, action: &str, input: &str) -> Result<Vec<String>> {
        let content = self.key.sign(&self.url, action, input);
        self.send("/", content).await
    }

    /// Returns the number of finished jobs.
    async fn run_native(self, until: Instant) -> Result<usize> {
        let queue = &self.queue;
        let path = format!("/topics/{queue}/publish");
        let records = vec![json!({"value": "x".repeat(JOB_BYTES)}); BATCH];
        let batch = json!({"records": records}).to_string();
        let names = format!(r#""topic":"{queue}","group_id":"{queue}""#);

        let mut finished = 0;
        let mut done = Vec::new();
        while Instant::now() < until {
            self.post(&path, &batch).await?;
            let take =
                format!(r#"{{{names},"done":{done:?},"max_records":{BATCH},"timeout_ms":1000}}"#);
            done = self.post("/take", &take).await?;
            finished += done.len();
        }
        Ok(finished)
    }

    async fn run_sqs(self, api: Api, until: Instant) -> Result<usize> {
        let queue = &self.queue;
        let entry = |id: usize| json!({"Id": id.to_string(), "MessageBody": "x".repeat(JOB_BYTES)});
        let entries = Vec::from_iter((0..BATCH).map(entry));
        let batch = json!({"QueueUrl": queue, "Entries": entries}).to_string();
        let receive =
            json!({"QueueUrl": queue, "MaxNumberOfMessages": BATCH, "WaitTimeSeconds": 1});
        let receive = receive.to_string();

        let mut finished = 0;
        let mut done = Vec::new();
        while Instant::now() < until {
            self.sqs("SendMessageBatch", &batch).await?;
            let receiving = self.sqs("ReceiveMessage", &receive);
            (done, ()) = tokio::try_join!(receiving, self.delete(&done))?;
            finished += done.len();
            if api == Api::SqsInTurn {
                self.delete(&done).await?;
                done.clear();
            }
        }
        Ok(finished)
    }

    async fn delete(&self, handles: &[String]) -> Result<()> {
        if handles.is_empty() {
            return Ok(());
        }
        let entry = |(id, handle)| format!(r#"{{"Id":"{id}","ReceiptHandle":"{handle}"}}"#);
        let entries = Vec::from_iter(handles.iter().enumerate().map(entry)).join(",");
        let queue = &self.queue;
        let input = format!(r#"{{"QueueUrl":"{queue}","Entries":[{entries}]}}"#);
        self.sqs("DeleteMessageBatch", &input).await.map(drop)
    }
}

fn bearing(token: &str, body: &str) -> Content {
    Content::json(body).with("authorization", &format!("Bearer {token}"))
}

/// Returns one client for each broker.
async fn authorize(cluster: &Cluster) -> Result<Vec<Client>> {
    let grant = json!({
        "tokens": [{"sha256": sha256(TOKEN)}],
        "topics": ["*"],
        "groups": ["*"],
        "allow": ["publish", "read", "manage"],
    });
    let grant = bearing(&token_of(Subject::Administrator), &grant.to_string());
    let url = format!("{}/admin/grants/benchmark", cluster.url(1));
    let response = Http::new().send("PUT", &url, grant).await?;
    ensure!(response.status < 300, "{response}");

    let mut clients = Vec::new();
    for url in cluster.urls() {
        let (http, session) = (Http::new(), format!("{url}/session/sqs"));
        let fetch = async || {
            let response = http.send("POST", &session, bearing(TOKEN, "{}")).await?;
            ensure!(response.status == 200, "{response}");
            Ok(Key::of(&response.json()))
        };
        let key = within("the grant applies", Duration::from_secs(30), fetch).await?;
        clients.push(Client {
            http,
            url,
            key,
            queue: String::new(),
        });
    }
    Ok(clients)
}

/// Returns the jobs per second in a new queue.
async fn measure(brokers: &[Client], count: usize, api: Api, round: u32) -> Result<f64> {
    let queue = format!("{api:?}-{round}");
    let creation = json!({"QueueName": queue}).to_string();
    brokers[0].sqs("CreateQueue", &creation).await?;

    let started = Instant::now();
    let mut running = JoinSet::new();
    for mut client in brokers.iter().cycle().take(count).cloned() {
        queue.clone_into(&mut client.queue);
        match api {
            Api::Sqs | Api::SqsInTurn => running.spawn(client.run_sqs(api, started + MEASUREMENT)),
            Api::Take => running.spawn(client.run_native(started + MEASUREMENT)),
        };
    }
    let finished: Result<usize> = running.join_all().await.into_iter().sum();
    Ok(f64::from(u32::try_from(finished?)?) / started.elapsed().as_secs_f64())
}

#[tokio::main]
async fn main() -> Result<ExitCode> {
    let args = Args::parse();
    let mut settings = Settings {
        program: Some(std::path::absolute(args.program)?),
        discovery: false,
        static_peers: true,
        ..settings()
    };
    let variables = ENVIRONMENT.map(|(name, value)| (name.to_owned(), value.to_owned()));
    settings.environment.extend(variables);
    let cluster = Cluster::ready(settings).await;
    let brokers = authorize(&cluster).await?;

    let (mut ratios, mut ratios_in_turn) = (Vec::new(), Vec::new());
    for round in 1..=args.rounds {
        let take = measure(&brokers, args.clients, Api::Take, round).await?;
        let sqs = measure(&brokers, args.clients, Api::Sqs, round).await?;
        let in_turn = measure(&brokers, args.clients, Api::SqsInTurn, round).await?;
        println!(
            "round {round}: {take:.0} jobs/s with /take, {sqs:.0} with SQS, {in_turn:.0} with SQS in turn"
        );
        ratios.push(sqs / take);
        ratios_in_turn.push(in_turn / take);
    }

    let (ratio, in_turn) = (median(ratios), median(ratios_in_turn));
    println!("median ratio to /take: {ratio:.2}; required: {RATIO_MIN}");
    println!("median ratio of clients that wait for each deletion: {in_turn:.2}");
    Ok(ExitCode::from(u8::from(ratio < RATIO_MIN)))
}

fn median(mut ratios: Vec<f64>) -> f64 {
    ratios.sort_by(f64::total_cmp);
    ratios[ratios.len() / 2]
}
