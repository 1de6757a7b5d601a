//! The Kafka protocol listener. Kafka clients share the same topics and records as all other
//! clients.

mod admin;
mod fetch;
mod frames;
mod groups;
mod log_dirs;
mod metadata;
mod offsets;
mod outbox;
pub(crate) mod outside;
mod produce;
mod sasl;
mod throttle;
mod topic_keys;
mod topics;
mod transactions;

use crate::auth::{Denied, Via};
use crate::net::connection::Connection;
use crate::net::descriptors::{Admission, Port};
use crate::net::server::{accept, greet};
use crate::net::tls::{Encryption, Socket};
use crate::service::Service;
use crate::service::context::Context;
use crate::service::error::ServiceError;
use crate::service::limits::memory::{Pieces, RequestLease};
use crate::service::queue::share::session::SessionSlot;
use crate::service::transactions::has_transactions;
use bytes::BytesMut;
use frames::{FrameError, Frames};
use futures::future::{BoxFuture, Either};
use futures::stream::FuturesOrdered;
use futures::{FutureExt, StreamExt};
use outbox::Outbox;
use produce::Producing;
use pubsub_core::feature::Feature;
use pubsub_core::ids::TopicPartition;
use pubsub_core::kafka::answers::Node;
use pubsub_core::kafka::codec::{Malformed, Writer};
use pubsub_core::kafka::{Api, Code, Head, HeadError, answers, requests};
use pubsub_core::memory::PIECE_BYTES;
use pubsub_core::record::Producer;
use pubsub_core::wire::error::ProblemCode;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use throttle::Throttle;
use tokio::net::TcpListener;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

/// The maximum number of requests in flight per connection. This is well above the five requests
/// that Kafka clients keep in flight by default.
const UNANSWERED_MAX: usize = 32;
/// How long a new connection waits while the broker is starting and has not yet loaded the access
/// grants.
const START_WAIT: Duration = Duration::from_secs(10);

/// A future that yields the response, or `None` if the client expects none.
type Answer = BoxFuture<'static, Option<BytesMut>>;
/// The pending response to a request that has started, or the reason to close the connection.
type Begun = Result<Answer, Ended>;
/// The pending response to a request. `Left` is an ordinary response. `Right` is a response that
/// contains records, and whose memory is already reserved.
type Reply = Either<Answer, BoxFuture<'static, Pieces>>;

/// The state that all connections of a listener share.
#[derive(Clone)]
pub(crate) struct Kafka {
    service: Service,
    started: Instant,
    /// The node that is presented as the cluster's only broker. It is set only on the outside port,
    /// which serves clients that can reach just one address.
    outside: Option<Node>,
    /// Whether `Metadata` requests create the topics that they name.
    auto_creates_topics: bool,
    /// The number of partitions of a new topic whose creator specifies none.
    default_partitions: u32,
    /// Whether leaders direct consumers to a follower in their zone.
    fetches_from_zone: bool,
    /// How long a new group's first rebalance waits for further members.
    initial_rebalance_delay_ms: u64,
}

impl Kafka {
    pub(crate) fn new(service: Service, auto_creates_topics: bool) -> Self {
        Self {
            service,
            started: Instant::now(),
            outside: None,
            auto_creates_topics,
            default_partitions: 1,
            fetches_from_zone: false,
            initial_rebalance_delay_ms: 0,
        }
    }

    pub(crate) fn with_initial_rebalance_delay(self, initial_rebalance_delay_ms: u64) -> Self {
        Self {
            initial_rebalance_delay_ms,
            ..self
        }
    }

    pub(crate) fn with_default_partitions(self, default_partitions: u32) -> Self {
        Self {
            default_partitions,
            ..self
        }
    }

    /// Sets whether leaders direct consumers to a follower in their zone.
    pub(crate) fn fetching_from_zone(self, fetches_from_zone: bool) -> Self {
        Self {
            fetches_from_zone,
            ..self
        }
    }

    /// Configures the listener for clients that can reach only one address of the cluster. The
    /// listener presents `node` to those clients as the only broker.
    pub(crate) fn behind_one_address(self, node: Node) -> Self {
        Self {
            outside: Some(node),
            ..self
        }
    }

    /// Waits until the broker is able to check tokens. Returns `false` on a timeout, and the caller
    /// then closes the connection. Closing is better than returning an authentication or
    /// authorization error, because clients give up after such an error but reconnect after a
    /// closed connection.
    async fn can_check_tokens(&self) -> bool {
        tokio::time::timeout(START_WAIT, self.service.await_grants())
            .await
            .is_ok()
    }

    /// Accepts connections until cancelled.
    ///
    /// # Errors
    /// Never fails.
    pub(crate) async fn serve(
        self,
        listener: TcpListener,
        encryption: Encryption,
        cancel: CancellationToken,
    ) -> anyhow::Result<()> {
        // Ask the controller to enable `LargeKafkaBatches` now, before the first batch arrives. The
        // feature needs all brokers to read Kafka's batch format. Until it is enabled, Kafka
        // batches are converted to Pubsub's format, and large batches are rejected.
        self.service.reaches(Feature::LargeKafkaBatches);

        let mut admission = Admission::new(Port::Kafka);
        while let Some((stream, from, admitted)) = accept(&listener, &mut admission, &cancel).await
        {
            let kafka = self.clone();
            let encryption = encryption.clone();
            let cancel = cancel.clone();
            tokio::spawn(cancel.run_until_cancelled_owned(async move {
                let Some((stream, via)) = greet(stream, from, &encryption, admitted.connection()).await else { return };
                if encryption.only && !via.encrypted {
                    return tracing::info!(from = %via.from, "a Kafka connection without TLS was refused");
                }
                if !kafka.can_check_tokens().await {
                    return;
                }
                // Box the future, because most connections are idle and should use little memory.
                Box::pin(Conversation::run(kafka, via, stream, admitted.connection())).await;
            }));
        }
        Ok(())
    }
}

/// Why a connection is closed.
#[derive(Debug, thiserror::Error)]
enum Ended {
    #[error(transparent)]
    Head(#[from] HeadError),
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("{}", Denied::Undecided)]
    Undecided,
    #[error(
        "the client is not authenticated: use SASL PLAIN with a token as the password, or a certificate from a CA in PUBSUB_TLS_CLIENT_CA_FILE"
    )]
    Unknown,
    #[error("the client certificate has expired, or no grant lists it any more")]
    Certificate,
    #[error("authentication failed: {0}")]
    LoginFailed(Denied),
    #[error("{}", .0.0.detail)]
    OverQuota(ServiceError),
    #[error("this broker has not joined the cluster yet")]
    NotJoined,
    #[error("this broker is cut off from the cluster")]
    CutOff,
    #[error("records with acks=0 were not stored: {0}")]
    NotStored(String),
    #[error("the connection was lost")]
    Broken(#[from] std::io::Error),
    #[error(
        "the client did not read a response, and other requests needed the memory that the response \
        held"
    )]
    Stalled,
}

impl From<Malformed> for Ended {
    fn from(malformed: Malformed) -> Self {
        Self::Head(malformed.into())
    }
}

/// The state of one Kafka connection.
struct Conversation {
    kafka: Kafka,
    cx: Context,
    /// The deadline by which the connection must authenticate, or be closed. `None` if it has
    /// authenticated, or if authentication is not required.
    login_deadline: Option<tokio::time::Instant>,
    sasl: sasl::Sasl,
    /// Whether the client's certificate was unusable at its last request.
    lacked_grant: bool,
    /// The client id from the request header.
    client: String,
    /// Keeps the appends to each partition in order. Used only on the outside port, which serves
    /// clients that can reach just one address and forwards their appends to the leaders.
    ///
    /// Each channel completes when the partition's latest append has finished. It yields a producer
    /// and sequence number if that producer must resend a failed batch before any later batch.
    lines: HashMap<TopicPartition, oneshot::Receiver<Option<Producer>>>,
    producing: Producing,
    fetch_session: fetch::session::SessionSlot,
    share_session: SessionSlot,
    throttle: Throttle,
    /// The connection's group membership state.
    member: Arc<groups::MemberState>,
}

impl Conversation {
    async fn run(kafka: Kafka, via: Via, stream: Socket, connection: &Connection) {
        let principal = kafka
            .service
            .access()
            .who_connected(connection.certificate(), Some(via));
        let cx = Context {
            connection: Some(connection.clone()),
            ..Context::new(principal, "kafka", Some(via))
        };
        let mut login_deadline = None;
        if cx.principal.identity().is_some() {
            cx.audit("login", "cluster", None);
        } else if kafka.service.access().requires_token() {
            login_deadline = Some(sasl::login_deadline());
        }

        let mut conversation = Self {
            kafka,
            lacked_grant: cx.principal.has_unusable_certificate(),
            cx,
            login_deadline,
            sasl: sasl::Sasl::default(),
            client: String::new(),
            lines: HashMap::new(),
            producing: Producing::default(),
            fetch_session: fetch::session::SessionSlot::default(),
            share_session: SessionSlot::default(),
            throttle: Throttle::default(),
            member: Arc::default(),
        };
        match conversation.converse(stream, connection).await {
            Ok(())
            | Err(Ended::CutOff | Ended::Broken(_) | Ended::Frame(FrameError::Broken(_))) => {}
            Err(why) => {
                tracing::info!(from = %via.from, "a connection to the Kafka port was closed: {why}")
            }
        }
    }

    /// Starts requests in order and responds in the same order. Several requests can be in flight.
    async fn converse(&mut self, stream: Socket, connection: &Connection) -> Result<(), Ended> {
        let (reader, mut writer) = tokio::io::split(stream);
        let mut frames = Frames::new(reader, self.kafka.service.memory.clone());
        let mut answers = FuturesOrdered::<BoxFuture<'static, Option<Pieces>>>::new();
        let mut outbox = Outbox::default();
        let mut closed = std::pin::pin!(connection.closed());
        let mut expired = std::pin::pin!(connection.certificate_expired());

        // Close the connection when this broker loses contact with the group coordinators.
        // Otherwise pending requests would wait until the client's timeout.
        let service = self.kafka.service.clone();
        let mut cut_off = std::pin::pin!(async {
            service.await_lost_coordinators(false).await;
            service.await_lost_coordinators(true).await;
        });

        loop {
            let is_draining = connection.is_draining();
            if is_draining && answers.is_empty() && outbox.is_empty() {
                return Err(Ended::CutOff);
            }

            // Keep polling the requests in flight even while the client is slow to read responses.
            // A request that is no longer polled could block the store for all clients.
            tokio::select! {
                Some(answer) = answers.next(), if !answers.is_empty() => {
                    if let Some(answer) = answer {
                        outbox.push(answer);
                    } else if let Some(why) = self.producing.failure() {
                        let failure = Ended::NotStored(why.clone());
                        drop(answers);
                        tokio::select! {
                            written = outbox.write(&mut writer) => written?,
                            () = &mut closed => {}
                        }
                        return Err(failure);
                    }
                }
                written = outbox.write(&mut writer), if !outbox.is_empty() => written?,
                read = self.throttle.next_frame((&self.kafka.service, &self.cx), &mut frames, self.login_deadline),
                    if !is_draining && outbox.is_empty() && answers.len() < UNANSWERED_MAX =>
                {
                    let Some((frame, lease)) = read? else { return Ok(()) };
                    let reply = self.begin(&frame).await?;
                    // Close the connection if the tenant is over its connection quota. Clients
                    // reconnect after a closed connection, whereas they would give up after a SASL
                    // error.
                    self.kafka.service.quotas.admit_connection(&self.cx).map_err(Ended::OverQuota)?;
                    answers.push_back(self.respond(reply, lease).boxed());
                }
                () = &mut closed => return Err(Ended::Stalled),
                () = &mut expired => return Err(Ended::Certificate),
                () = &mut cut_off => return Err(Ended::CutOff),
            }
        }
    }

    /// Waits for the response to be built, and then releases the request's memory reservation. A
    /// large response gets its own reservation in the memory budget.
    fn respond(
        &self,
        reply: Reply,
        request: RequestLease,
    ) -> impl Future<Output = Option<Pieces>> + Send + use<> {
        let memory = self.kafka.service.memory.clone();
        let connection = self.cx.connection.clone();
        async move {
            let _request = request;
            let response = match reply {
                Either::Left(answer) => Vec::from(answer.await?),
                Either::Right(records) => return Some(records.await),
            };
            Some(match response.len() {
                ..=PIECE_BYTES => response.into(),
                length => memory.charge(connection.as_ref(), length).send(response),
            })
        }
    }

    /// Starts a request. The steps that must run in the order of arrival are completed before this
    /// function returns. The remaining steps run in the returned future.
    async fn begin(&mut self, frame: &[u8]) -> Result<Reply, Ended> {
        if let Some(answer) = self.sasl_frame(frame)? {
            return Ok(Either::Left(answer));
        }
        self.check_certificate()?;
        let (head, mut request) = match Head::read(frame) {
            Err(HeadError::NewerVersions { correlation }) => {
                let refuse =
                    |to: &mut Writer| answers::api_versions(to, 0, Code::UnsupportedVersion, false);
                return Ok(Either::Left(now(
                    Writer::answer(correlation, false, false),
                    refuse,
                )));
            }
            read => read?,
        };
        let v = head.version;
        if self.client != head.client {
            head.client.clone_into(&mut self.client);
        }
        let to = Writer::answer(
            head.correlation,
            head.flexible && head.api != Api::ApiVersions,
            head.flexible,
        );
        let request = &mut request;
        let answer = match head.api {
            Api::ApiVersions => now(to, |to| {
                answers::api_versions(to, v, Code::None, has_transactions(&self.kafka.service))
            }),
            Api::SaslHandshake => self.handshake(requests::sasl_handshake(request)?, to, v),
            Api::SaslAuthenticate => self.authenticate(requests::sasl_message(request)?, to, v)?,
            _ if self.cx.is_authenticated().is_err() => return Err(Ended::Unknown),
            Api::Metadata => self.metadata(request, to, v).await?,
            Api::DescribeTopicPartitions => self.describe_topic_partitions(request, to).await?,
            Api::FindCoordinator
            | Api::JoinGroup
            | Api::Heartbeat
            | Api::ConsumerGroupHeartbeat
            | Api::ShareGroupHeartbeat
                if self.kafka.service.has_lost_coordinators() =>
            {
                return Err(Ended::CutOff);
            }
            Api::FindCoordinator => self.find_coordinator(request, to, v).await?,
            Api::Produce => self.produce(request, to, v).await?,
            Api::Fetch => return self.fetch(request, to, v),
            Api::ShareFetch | Api::ShareAcknowledge => {
                return self.share_session_request(head.api, request, to, v);
            }
            Api::ListOffsets => self.list_offsets(request, to, v)?,
            Api::OffsetForLeaderEpoch => self.epoch_ends(request, to, v)?,
            Api::DescribeLogDirs => self.log_dirs(request, to, v)?,
            Api::CreateTopics
            | Api::DeleteTopics
            | Api::DescribeConfigs
            | Api::AlterConfigs
            | Api::IncrementalAlterConfigs => self.topic_request(head.api, request, to, v)?,
            Api::CreatePartitions
            | Api::DeleteRecords
            | Api::ElectLeaders
            | Api::AlterPartitionReassignments
            | Api::ListPartitionReassignments
            | Api::DescribeCluster
            | Api::DescribeClientQuotas
            | Api::DescribeUserScramCredentials
            | Api::AlterUserScramCredentials
            | Api::ListConfigResources
            | Api::CreateAcls
            | Api::DeleteAcls
            | Api::DescribeAcls => self.admin_request(head.api, request, to, v)?,
            Api::InitProducerId
            | Api::AddPartitionsToTxn
            | Api::AddOffsetsToTxn
            | Api::TxnOffsetCommit
            | Api::EndTxn
            | Api::ListTransactions
            | Api::DescribeTransactions
            | Api::DescribeProducers
            | Api::WriteTxnMarkers => self.transaction_request(head.api, request, to, v)?,
            api => self.group_request(api, request, to, v)?,
        };
        Ok(Either::Left(answer))
    }

    /// Ends the connection when its certificate loses its last grant. A client that connects without
    /// a grant gets authorization errors instead, because it would report only a timeout otherwise.
    fn check_certificate(&mut self) -> Result<(), Ended> {
        let lacks_grant = self.cx.principal.has_unusable_certificate();
        if lacks_grant && !self.lacked_grant {
            return Err(Ended::Certificate);
        }
        self.lacked_grant = lacks_grant;
        Ok(())
    }

    /// Returns owned copies of the service and context, for a response future that outlives this
    /// call.
    fn caller(&self) -> (Service, Context) {
        (self.kafka.service.clone(), self.cx.clone())
    }
}

/// Builds the response immediately with `write`, and returns it as a future that is already
/// complete.
fn now(mut to: Writer, write: impl FnOnce(&mut Writer)) -> Answer {
    write(&mut to);
    std::future::ready(Some(to.finish())).boxed()
}

/// Returns a deferred response. The future `written` performs the rest of the request, and yields
/// the writer that holds the response.
fn deferred(written: impl Future<Output = Writer> + Send + 'static) -> Answer {
    written.map(|to| Some(to.finish())).boxed()
}

/// Returns the Kafka error code for a failed operation on a topic or one of its partitions.
fn topic_code(error: &ServiceError) -> Code {
    match error.0.status {
        // 401 means that the token ended while the request waited. It gets the retriable code below,
        // because the client authenticates again, whereas this code would reach the application.
        403 => Code::TopicAuthorizationFailed,
        404 => Code::UnknownTopicOrPartition,
        500 => Code::KafkaStorageError,
        // Clients do not retry after `PolicyViolation`, and they display the error message.
        _ if error.code() == ProblemCode::QuotaExceeded => Code::PolicyViolation,
        _ if error.code() == ProblemCode::TopicReadOnly => Code::PolicyViolation,
        _ => Code::NotLeaderOrFollower,
    }
}

/// The topics of a request, with a value for each partition.
type Topics<'a, T> = Vec<(&'a str, Vec<(i32, T)>)>;

/// Calls `answer` for each partition of each topic, and returns the results grouped by topic.
fn each<T, A>(
    topics: Topics<'_, T>,
    mut answer: impl FnMut(&str, i32, T) -> A,
) -> Vec<answers::OfTopic<A>> {
    let answered = topics.into_iter().map(|(name, partitions)| {
        let partitions = partitions
            .into_iter()
            .map(|(index, asked)| (index, answer(name, index, asked)));
        (name.to_owned(), partitions.collect())
    });
    answered.collect()
}

/// Converts a protocol field in milliseconds to a duration between zero and `most`.
fn millis(ms: i32, most: Duration) -> Duration {
    Duration::from_millis(u64::try_from(ms).unwrap_or(0)).min(most)
}
