//! The safety check before a shutdown. A program that wants to stop a broker first asks the broker
//! whether the cluster can safely continue without it.
//!
//! Brokers notify each other of their pending stops, so that no broker relies on, or waits for, a
//! peer that is also stopping.

use crate::cluster::control::ControlHandle;
use crate::peer::endpoints::Endpoints;
use crate::peer::rpc::PeerClient;
use futures::future::join_all;
use pubsub_core::control::Status;
use pubsub_core::control::image::Image;
use pubsub_core::control::leave::{Advice, Intent, LeaveNotice, LeaveRequest, Leaving};
use pubsub_core::ids::{BrokerId, ClusterId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The timeout for another broker's response.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);
/// The minimum time between the first request to stop this broker and the permission to stop. If
/// two brokers are asked to stop at the same time, this delay lets them notify each other first.
const HEARD_AFTER: Duration = Duration::from_secs(2);
/// How long a broker's intent to stop stays valid unless it is repeated.
const LASTS: Duration = Duration::from_secs(30);

/// Tracks which brokers are about to be stopped, including this one. Clones share the state.
#[derive(Clone)]
pub(crate) struct Leave {
    me: BrokerId,
    images: watch::Receiver<Option<Arc<Image>>>,
    cluster: watch::Receiver<Option<ClusterId>>,
    status: watch::Receiver<Status>,
    endpoints: Endpoints,
    peers: PeerClient,
    stopping: CancellationToken,
    state: Arc<Mutex<State>>,
}

#[derive(Default)]
struct State {
    own: Option<Own>,
    heard: BTreeMap<BrokerId, Instant>,
}

/// This broker's pending stop.
struct Own {
    since: Instant,
    asked: Instant,
    going: bool,
    /// Whether a caller has forced the stop.
    now: bool,
    said: Option<Advice>,
}

impl State {
    /// Returns this broker's pending stop, if any. The stop expires unless the stop request is
    /// repeated within `LASTS`, because the requesting program may have given up.
    fn own(&mut self) -> Option<&mut Own> {
        self.own.take_if(|own| own.asked.elapsed() > LASTS);
        self.own.as_mut()
    }
}

impl Leave {
    /// Creates the tracker. `peers` must belong to the runtime that will send the requests to other
    /// brokers.
    pub(crate) fn new(
        me: BrokerId,
        control: &ControlHandle,
        endpoints: Endpoints,
        peers: PeerClient,
        stopping: CancellationToken,
    ) -> Self {
        let ControlHandle {
            images,
            cluster,
            status,
            ..
        } = control.clone();
        Self {
            me,
            images,
            cluster,
            status,
            endpoints,
            peers,
            stopping,
            state: Arc::default(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("no holder of this lock panics")
    }

    /// Records that this process is about to be stopped, and returns whether it may be stopped now.
    pub(crate) async fn ask(&self, request: LeaveRequest) -> Advice {
        let (waited, going, now) = self.begin(request.now);
        // Read the status before the image. The control task publishes the image first, so the
        // image is then at least as new as the status.
        //
        // Otherwise the check could miss a broker whose vote was just restored. The old image would
        // not list it as a voter yet, and the new status would no longer list it in
        // `regaining_vote`.
        let risks = self.status.borrow().risks.clone();
        let image = self.images.borrow().clone();
        let advice = match image {
            None => Advice::go("this broker has not joined a cluster yet"),
            Some(image) => {
                let others = self.others(&image).await;
                let waited = u64::try_from(waited.as_millis()).unwrap_or(u64::MAX);
                Leaving {
                    me: self.me,
                    going,
                    waited,
                    others: &others,
                    risks: &risks,
                }
                .advice(&image)
            }
        };
        let advice = match advice {
            _ if now => Advice::go("the stop was forced"),
            Advice { may_stop: true, .. } if waited < HEARD_AFTER => {
                return Advice::wait("notifying the other brokers");
            }
            advice => advice,
        };
        self.remember(&advice);
        advice
    }

    fn begin(&self, now: bool) -> (Duration, bool, bool) {
        let mut state = self.state();
        let asked = Instant::now();
        if state.own().is_none() {
            state.own = Some(Own {
                since: asked,
                asked,
                going: false,
                now,
                said: None,
            });
        }
        let own = state.own.as_mut().expect("it was made if there was none");
        own.asked = asked;
        own.now |= now;
        (own.since.elapsed(), own.going, own.now)
    }

    /// Stores the decision whether this broker may stop, so that it can be reported to other
    /// brokers. Logs the decision if it has changed.
    fn remember(&self, advice: &Advice) {
        let mut state = self.state();
        let Some(own) = state.own.as_mut() else {
            return;
        };
        own.going = advice.may_stop;
        if own.said.as_ref() != Some(advice) {
            let reason = &advice.reason;
            match advice.may_stop {
                true => tracing::info!("about to be stopped: {reason}"),
                false => tracing::warn!("about to be stopped, but not yet: {reason}"),
            }
            own.said = Some(advice.clone());
        }
    }

    /// Records that the broker `from` is about to be stopped, and returns whether this broker is
    /// also stopping or waiting to stop.
    pub(crate) fn heard(&self, from: BrokerId) -> Intent {
        let mut state = self.state();
        state.heard.insert(from, Instant::now());
        match state.own() {
            _ if self.stopping.is_cancelled() => Intent::Goes,
            Some(own) if own.going => Intent::Goes,
            Some(_) => Intent::Waits,
            None => Intent::Stays,
        }
    }

    async fn others(&self, image: &Image) -> BTreeMap<BrokerId, Intent> {
        let others = image.brokers.keys().copied().filter(|id| *id != self.me);
        let told = others.map(async |id| {
            (
                id,
                self.tell(id).await.unwrap_or_else(|| self.last_heard(id)),
            )
        });
        join_all(told).await.into_iter().collect()
    }

    async fn tell(&self, to: BrokerId) -> Option<Intent> {
        let notice = LeaveNotice {
            from: self.me,
            to,
            cluster: *self.cluster.borrow(),
        };
        let body = serde_json::to_vec(&notice).expect("plain data").into();
        let peer = self.endpoints.get(to)?.peer_base;
        let answer = self
            .peers
            .post(&peer, "/internal/leaving", body, ANSWER_WITHIN)
            .await
            .ok()?;
        match answer.status.as_u16() {
            200 => serde_json::from_slice(&answer.body).ok(),
            // The peer runs a version that lacks this route.
            404 => Some(Intent::Stays),
            _ => None,
        }
    }

    fn last_heard(&self, id: BrokerId) -> Intent {
        let heard = self
            .state()
            .heard
            .get(&id)
            .is_some_and(|at| at.elapsed() < LASTS);
        if heard { Intent::Gone } else { Intent::Silent }
    }
}
