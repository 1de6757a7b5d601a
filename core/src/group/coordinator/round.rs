//! The unit in which a coordinator commits. Every machine adds its log records to the next round,
//! along with whatever must wait until those records are committed.

use super::Action;
use crate::control::Ticket;
use crate::group::records::Record;
use crate::group::transactions::Ending;
use crate::group::work::DeadLetter;
use crate::group::{GroupError, GroupReply};
use crate::ids::GroupId;

/// The records of one append, or one leadership confirmation, together with the responses that wait
/// for it to complete.
#[derive(Debug, Default)]
pub(super) struct Round {
    pub(super) records: Vec<Record>,
    pub(super) replies: Vec<HeldReply>,
    /// Jobs to copy to the dead-letter topic once their dead-letter mark is committed. The mark
    /// ensures that they are not delivered again.
    pub(super) dead_letters: Vec<DeadLetter>,
    /// Transactions that this round's records decide.
    pub(super) endings: Vec<Ending>,
    /// Abandoned groups that this round's records delete.
    pub(super) expired: Vec<GroupId>,
    /// Whether the round is an append rather than only a leadership confirmation.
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

    /// Holds the response to an idempotent request. If the round fails, the client can simply
    /// retry, so the outcome is never reported as unknown.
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

/// A response that is held until its round is committed or leadership is confirmed.
#[derive(Debug)]
pub(super) struct HeldReply {
    pub(super) ticket: Ticket,
    pub(super) result: Result<GroupReply, GroupError>,
    /// Whether the request changed any state. If it did, a failed round makes its outcome unknown.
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
