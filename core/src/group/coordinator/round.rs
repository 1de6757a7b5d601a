//! Rounds, the batches in which a coordinator commits changes to its log. Each of the coordinator's
//! state machines adds its log records to the next round. It also adds the responses and actions
//! that must wait until those records are committed.

use super::Action;
use crate::control::Ticket;
use crate::group::records::{Key, Record};
use crate::group::transactions::Ending;
use crate::group::work::DeadLetter;
use crate::group::{GroupError, GroupReply};
use crate::ids::GroupId;

/// One batch of coordinator work: log records, and the responses that must wait until the records
/// are committed. A round that has nothing to append only confirms that this broker is still the
/// leader.
#[derive(Debug, Default)]
pub(super) struct Round {
    pub(super) records: Vec<Record>,
    pub(super) replies: Vec<HeldReply>,
    /// Jobs to copy to the dead-letter topic once `records` are committed. By then the log marks
    /// these jobs as permanently failed, so they cannot be delivered to a worker again.
    pub(super) dead_letters: Vec<DeadLetter>,
    /// The transactions whose decision to commit or abort is in `records`.
    pub(super) endings: Vec<Ending>,
    /// The abandoned groups that are deleted by the log records in `records`.
    pub(super) expired: Vec<GroupId>,
    /// Whether this round (batch of coordinator work) appends records to the log. If false, it only
    /// confirms that this broker is still the leader.
    pub(super) appends: bool,
}

impl Round {
    /// Returns whether there is nothing to write, and nothing waits for the round.
    pub(super) fn is_empty(&self) -> bool {
        self.records.is_empty()
            && self.replies.is_empty()
            && self.dead_letters.is_empty()
            && self.endings.is_empty()
    }

    /// Drops the last record but one if the last record replaces it with a newer membership of the
    /// same group. A reader of many topics joins them one by one, and each join stores the whole
    /// group. A tombstone replaces nothing, because the record before it has the highest epoch.
    pub(super) fn drop_replaced_membership(&mut self) {
        if let [.., (older, Some(_)), (newer, Some(_))] = self.records.as_slice()
            && older == newer
            && matches!(Key::parse(newer), Some(Key::Group(_)))
        {
            let index = self.records.len() - 2;
            self.records.remove(index);
        }
    }

    /// Queues the response to an idempotent request, to be sent when the round completes. If the
    /// round fails, the client can safely retry the request, so its outcome is never reported as
    /// unknown.
    pub(super) fn reply_idempotent(
        &mut self,
        ticket: Ticket,
        result: Result<GroupReply, GroupError>,
    ) {
        self.replies.push(HeldReply {
            ticket,
            result,
            changes: false,
        });
    }
}

/// A response that is not sent until its round completes. A round completes when its records are
/// committed or, if it has none, when this broker's leadership is confirmed.
#[derive(Debug)]
pub(super) struct HeldReply {
    pub(super) ticket: Ticket,
    pub(super) result: Result<GroupReply, GroupError>,
    /// Whether the request changed any state. If it did and the commit of its round (batch of
    /// changes) fails, the response reports that the outcome is unknown.
    pub(super) changes: bool,
}

impl HeldReply {
    /// Returns the action that sends the response.
    pub(super) fn release(self) -> Action {
        Action::Reply {
            ticket: self.ticket,
            result: self.result,
        }
    }

    /// Returns the action that sends `error` instead of the response.
    pub(super) fn fail(self, error: GroupError) -> Action {
        Action::Reply {
            ticket: self.ticket,
            result: Err(error),
        }
    }
}
