//! A model of pipelined replication from one leader to one in-sync follower, as in `link.rs`,
//! `replies.rs` and `follower.rs` of `core/src/partition`.
//!
//! Several requests are in flight. The follower handles them in any order, and the leader gets one
//! outcome for each, in any order. Any number of requests may fail or meet a full disk.
//!
//! The model makes these simplifications:
//!
//! - The leader and the ISR never change. The replication model covers those changes.
//! - A batch has one record, and no record is deleted or compacted.
//! - The leader's own writes are synced immediately.
//! - At most one failed request at a time can still reach the follower.
//!
//! Sources: KIP-101, KIP-279.

pub use self::state::*;
use stateright::{Model, Property};

mod state;

/// The records that the leader has when its epoch begins.
const INHERITED: [Epoch; 2] = [1, 3];
const LEADER_EPOCH: Epoch = 4;

/// The logs with which the follower may start. It is up to date, is behind, has a longer suffix
/// from an older epoch, or has records that take two `Diverged` responses to rule out.
const FOLLOWER_LOGS: [&[Epoch]; 4] = [&[1, 3], &[1], &[1, 1, 1], &[2, 2]];

/// A follower that has not caught up after this many fault-free steps counts as stuck. It is
/// several times the length of a catch-up within the bounds of any check.
const CATCH_UP_STEPS_MAX: usize = 100;

/// Selects the rule that a variant of the model deliberately breaks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// Nothing is weakened.
    Correct,
    /// `Diverged` counts for a pipelined item as for any other.
    PipelinedDivergedTrusted,
    SentCountsAsMatched,
    /// `Matched` counts up to the follower's log end instead of the item's end.
    AckOwnLogEnd,
    AckBeforeSync,
    /// The follower waits for its sync only if the item itself added records.
    AckHeldBeforeSync,
    /// The leader does not queue the partition after a stale outcome.
    StaleOutcomeDoesNotWake,
    /// Outcomes of requests older than `proved` count. This is safe, but `next` can move back, so
    /// that acknowledged records are sent again.
    StaleOutcomeCounts,
    /// The leader pipelines before it knows where the logs match. This is safe, but the follower
    /// rejects everything that follows a diverging item.
    PipelineUnmatched,
    /// No outcome clears `sent_end`. This is safe, but the follower rejects everything that follows
    /// a lost item. The retry waits for a pause in publishing, which a bounded model always has.
    SentEndKept,
}

/// The pipeline model: a variant of the rules, and the bounds of the search.
#[derive(Clone, Debug)]
pub struct Pipeline {
    pub rule: Rule,
    /// The maximum number of requests in flight.
    pub window: usize,
    /// The number of records that are published in the leader's epoch.
    pub records: usize,
    pub crashes: u8,
}

impl Pipeline {
    fn is(&self, rule: Rule) -> bool {
        self.rule == rule
    }

    fn final_log_end(&self) -> Offset {
        INHERITED.len() + self.records
    }

    /// Applies a step, which must be possible in `state`.
    fn apply(&self, state: &mut State, step: Step) {
        match step {
            Step::Publish => {
                state.leader.log_end += 1;
                state.leader.is_queued = true;
            }
            Step::Wake => state.leader.is_queued = true,
            Step::Send(item) => self.send(state, item),
            Step::Skip => state.leader.is_queued = false,
            Step::Handle(index) => self.handle(state, index, true),
            Step::HandleOnFullDisk(index) => self.handle(state, index, false),
            Step::HandleAbandoned => {
                if let Some(item) = state.abandoned.take() {
                    self.follow(&mut state.follower.written, item, true);
                }
            }
            Step::Sync => sync(state),
            Step::Receive(index) => self.receive(state, index),
            Step::Fail(index) => self.fail(state, index),
            Step::Abandon(index) => {
                state.abandoned = Some(state.in_flight[index].item);
                self.fail(state, index);
            }
            Step::Crash => crash(state),
            Step::Register => {
                let leader = &mut state.leader;
                leader.progress = Progress::new(state.follower.process, leader.log_end);
                leader.is_queued = true;
            }
        }

        let leader = &mut state.leader;
        let matched = leader.progress.matched.unwrap_or(0);
        leader.high_watermark = leader.high_watermark.max(matched);
    }

    /// Returns what the leader may do with the queued partition. The last step sends the most.
    fn link_steps(&self, state: &State) -> Vec<Step> {
        let leader = &state.leader;
        if !leader.is_queued || state.in_flight.len() >= self.window {
            return Vec::new();
        }

        let progress = &leader.progress;
        let from = match progress.sent_end {
            _ if state.in_flight.is_empty() => progress.next,
            Some(sent_end) if sent_end < leader.log_end => sent_end,
            Some(_) | None => return vec![Step::Skip],
        };

        // The size limit of a request can end an item after any record. Records that are not in
        // memory are read only once the leader knows where the logs match.
        let is_searching = state.in_flight.is_empty() && progress.matched.is_none();
        let may_be_empty = is_searching || from == leader.log_end;
        let shortest_end = if may_be_empty { from } else { from + 1 };
        let sends = (shortest_end..=leader.log_end).map(|end| Step::Send(Item { from, end }));

        // Records that are not in memory are never pipelined.
        let skip = (!state.in_flight.is_empty()).then_some(Step::Skip);
        skip.into_iter().chain(sends).collect()
    }

    fn send(&self, state: &mut State, item: Item) {
        let leader = &mut state.leader;
        let progress = &mut leader.progress;
        let is_pipelined = !state.in_flight.is_empty();

        let may_pipeline =
            is_pipelined || progress.matched == Some(item.from) || self.is(Rule::PipelineUnmatched);
        progress.sent_end = may_pipeline.then_some(item.end);
        if self.is(Rule::SentCountsAsMatched) {
            progress.matched = progress.matched.max(progress.sent_end);
        }
        leader.is_queued = item.end < leader.log_end;

        let is_reachable = progress.process == state.follower.process;
        state.in_flight.push(Request {
            item,
            process: progress.process,
            is_pipelined,
            is_stale: false,
            stage: if is_reachable {
                Stage::Sent
            } else {
                Stage::Lost
            },
        });
    }

    /// Lets the follower handle a request in flight.
    fn handle(&self, state: &mut State, index: usize, has_space: bool) {
        let follower = &mut state.follower;
        let request = &mut state.in_flight[index];
        let was_held = holds(&follower.written, request.item.end);
        let response = self.follow(&mut follower.written, request.item, has_space);

        let skips_sync =
            self.is(Rule::AckBeforeSync) || (self.is(Rule::AckHeldBeforeSync) && was_held);
        let awaits_sync = matches!(response, Response::Matched { .. })
            && follower.written != follower.synced
            && !skips_sync;
        request.stage = if awaits_sync {
            Stage::Syncing(response)
        } else {
            Stage::Responded(response)
        };
    }

    /// Applies an item to the follower's log.
    fn follow(&self, log: &mut Vec<Epoch>, item: Item, has_space: bool) -> Response {
        if let Some(previous) = item.from.checked_sub(1)
            && !has_record(log, previous)
        {
            let (epoch, end_offset) = newest_up_to(log, epoch_at(previous));
            return Response::Diverged { epoch, end_offset };
        }

        if let Some(first_new) = (item.from..item.end).find(|offset| !has_record(log, *offset)) {
            if !has_space {
                return Response::Full;
            }
            log.truncate(first_new);
            log.extend((first_new..item.end).map(epoch_at));
        }

        let match_end = if self.is(Rule::AckOwnLogEnd) {
            log.len()
        } else {
            item.end
        };
        Response::Matched { match_end }
    }

    /// Lets the leader handle the response to a request.
    fn receive(&self, state: &mut State, index: usize) {
        let request = state.in_flight.remove(index);
        let Stage::Responded(response) = request.stage else {
            unreachable!("only a response can be received");
        };
        let leader = &mut state.leader;
        let progress = &mut leader.progress;

        // Even an ignored outcome can be the last one that the partition was waiting for.
        if !(request.is_stale && self.is(Rule::StaleOutcomeDoesNotWake)) {
            leader.is_queued = true;
        }

        let is_ignored = request.is_stale && !self.is(Rule::StaleOutcomeCounts);
        if request.process != progress.process || is_ignored {
            return;
        }

        if !matches!(response, Response::Matched { .. }) && !self.is(Rule::SentEndKept) {
            progress.sent_end = None;
        }

        match response {
            Response::Matched { match_end } => {
                let match_end = match_end.min(leader.log_end);
                progress.matched = progress.matched.max(Some(match_end));
                progress.next = match_end;
                for older in &mut state.in_flight[..index] {
                    older.is_stale = true;
                }
            }
            // The item may have overtaken its predecessor, or that was lost.
            Response::Diverged { .. }
                if request.is_pipelined && !self.is(Rule::PipelinedDivergedTrusted) => {}
            Response::Diverged { epoch, end_offset } => {
                progress.matched = None;
                progress.next = agreement(leader.log_end, epoch, end_offset);
                leader.has_reported_loss |= progress.next < leader.high_watermark;
            }
            Response::Full => {
                progress.next = progress.matched.unwrap_or(progress.next);
            }
        }
    }

    fn fail(&self, state: &mut State, index: usize) {
        state.in_flight.remove(index);
        state.leader.is_queued = true;
        if !self.is(Rule::SentEndKept) {
            state.leader.progress.sent_end = None;
        }
    }

    /// Returns whether the leader commits its whole log if no more faults occur. The continuation
    /// has no `Publish` and no `Wake`, because either would hide a partition that was not queued.
    fn catches_up(&self, state: &State) -> bool {
        let mut state = state.clone();
        for _ in 0..CATCH_UP_STEPS_MAX {
            if state.leader.high_watermark == state.leader.log_end {
                return true;
            }
            let Some(step) = self.fault_free_step(&state) else {
                return false;
            };
            self.apply(&mut state, step);
        }
        false
    }

    fn fault_free_step(&self, state: &State) -> Option<Step> {
        if state.leader.progress.process != state.follower.process {
            return Some(Step::Register);
        }

        match state.in_flight.first().map(|oldest| oldest.stage) {
            Some(Stage::Sent) => Some(Step::Handle(0)),
            Some(Stage::Syncing(_)) => Some(Step::Sync),
            Some(Stage::Responded(_)) => Some(Step::Receive(0)),
            Some(Stage::Lost) => Some(Step::Fail(0)),
            None => self.link_steps(state).pop(),
        }
    }
}

impl Model for Pipeline {
    type State = State;
    type Action = Step;

    fn init_states(&self) -> Vec<State> {
        FOLLOWER_LOGS.into_iter().map(start).collect()
    }

    fn actions(&self, state: &State, steps: &mut Vec<Step>) {
        if state.leader.log_end < self.final_log_end() {
            steps.push(Step::Publish);
        }
        if state.leader.progress.process != state.follower.process {
            steps.push(Step::Register);
        }
        steps.extend(self.link_steps(state));

        for (index, request) in state.in_flight.iter().enumerate() {
            match request.stage {
                Stage::Sent => steps.extend([
                    Step::Handle(index),
                    Step::HandleOnFullDisk(index),
                    Step::Abandon(index),
                ]),
                Stage::Responded(_) => steps.push(Step::Receive(index)),
                Stage::Syncing(_) | Stage::Lost => {}
            }
            steps.push(Step::Fail(index));
        }

        steps.extend([Step::Wake, Step::HandleAbandoned, Step::Sync]);
        if state.follower.process < self.crashes {
            steps.push(Step::Crash);
        }
    }

    fn next_state(&self, last: &State, step: Step) -> Option<State> {
        let mut state = last.clone();
        self.apply(&mut state, step);
        (state != *last).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(
                "the follower has synced every matched record",
                |_: &Self, state: &State| {
                    let matched = state.leader.progress.matched.unwrap_or(0);
                    holds(&state.follower.synced, matched)
                },
            ),
            Property::always(
                "the follower keeps every committed record",
                |_: &Self, state: &State| {
                    let committed = state.leader.high_watermark;
                    holds(&state.follower.synced, committed)
                        && holds(&state.follower.written, committed)
                },
            ),
            Property::always(
                "no loss of committed records is reported",
                |_: &Self, state: &State| !state.leader.has_reported_loss,
            ),
            Property::always("the follower catches up without faults", Self::catches_up),
            Property::sometimes(
                "the window is full of items with records",
                |model: &Self, state: &State| {
                    let has_records = |request: &&Request| request.item.from < request.item.end;
                    state.in_flight.iter().filter(has_records).count() == model.window
                },
            ),
            Property::sometimes("everything is committed", |model: &Self, state: &State| {
                state.leader.high_watermark == model.final_log_end()
            }),
        ]
    }
}

/// Returns the state at the start of the leader's epoch. Every record that both replicas have is
/// committed, which is the case in which the leader reports a loss most readily.
fn start(follower_log: &[Epoch]) -> State {
    let log_end = INHERITED.len();
    let common_end = (0..log_end)
        .take_while(|offset| has_record(follower_log, *offset))
        .count();

    State {
        leader: Leader {
            log_end,
            high_watermark: common_end,
            progress: Progress::new(0, log_end),
            is_queued: true,
            has_reported_loss: false,
        },
        follower: Follower {
            written: follower_log.to_vec(),
            synced: follower_log.to_vec(),
            process: 0,
        },
        in_flight: Vec::new(),
        abandoned: None,
    }
}

fn sync(state: &mut State) {
    state.follower.synced.clone_from(&state.follower.written);
    for request in &mut state.in_flight {
        if let Stage::Syncing(response) = request.stage {
            request.stage = Stage::Responded(response);
        }
    }
}

/// Restarts the follower. The new process rejects requests that are addressed to the old one, but
/// the responses that the old one has sent can still arrive.
fn crash(state: &mut State) {
    let follower = &mut state.follower;
    follower.written.clone_from(&follower.synced);
    follower.process += 1;

    state.abandoned = None;
    for request in &mut state.in_flight {
        if !matches!(request.stage, Stage::Responded(_)) {
            request.stage = Stage::Lost;
        }
    }
}

/// Returns the offset up to which the follower's log may match the leader's, as
/// `leader::agreement` does.
fn agreement(log_end: Offset, epoch: Epoch, end_offset: Offset) -> Offset {
    let log: Vec<Epoch> = (0..log_end).map(epoch_at).collect();
    let (found, end) = newest_up_to(&log, epoch);
    if found == epoch {
        end.min(end_offset)
    } else {
        end
    }
}

/// Returns the newest epoch in `log` that is not above `epoch`, and its end offset. Both are 0 if
/// there is no such epoch.
fn newest_up_to(log: &[Epoch], epoch: Epoch) -> (Epoch, Offset) {
    let end = log.partition_point(|found| *found <= epoch);
    (log[..end].last().copied().unwrap_or(0), end)
}

/// Returns whether `log` equals the leader's log below `end`.
fn holds(log: &[Epoch], end: Offset) -> bool {
    (0..end).all(|offset| has_record(log, offset))
}

/// Returns whether `log` has the leader's record at `offset`.
fn has_record(log: &[Epoch], offset: Offset) -> bool {
    log.get(offset) == Some(&epoch_at(offset))
}

/// Returns the epoch of the leader's record at `offset`.
fn epoch_at(offset: Offset) -> Epoch {
    INHERITED.get(offset).copied().unwrap_or(LEADER_EPOCH)
}
