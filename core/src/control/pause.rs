//! The messages of a [planned handover](super::handover) of a partition's leadership. The
//! controller sends PAUSE to make the current leader stop accepting publishes. The leader responds
//! with the partitions that no longer have a publish in flight.

use super::Action;
use super::machine::Control;
use super::state::Role;
use crate::Mono;
use crate::peer::messages::{Message, Pause};

impl Control {
    /// If this broker is the controller, sends its pending PAUSE requests. Each request makes a
    /// leader stop accepting publishes for partitions whose leadership is about to move.
    pub(super) fn request_pauses(&mut self, now: Mono) {
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        let epoch = leading.epoch;
        for (leader, partitions) in leading.handovers.take_unsent(now, &self.timing) {
            let pause = Pause {
                controller: self.me,
                epoch,
                sequence: now,
                partitions,
            };
            if leader == self.me {
                self.on_pause(pause);
            } else {
                self.send(leader, Message::Pause(pause));
            }
        }
    }

    pub(super) fn on_pause(&mut self, pause: Pause) {
        if pause.epoch >= self.hard.epoch {
            self.act(Action::Pause {
                pause,
                wait_ms: self.timing.pause_idle,
                lasts_ms: self.timing.pause,
            });
        }
    }

    /// Reports to the controller which of the paused partitions no longer have a publish in flight.
    pub(super) fn paused(&mut self, pause: Pause) {
        if pause.controller == self.me {
            self.on_paused(&pause);
        } else {
            self.send(pause.controller, Message::Paused(pause));
        }
    }

    pub(super) fn on_paused(&mut self, pause: &Pause) {
        let Role::Leading(leading) = &mut self.election.role else {
            return;
        };
        if pause.epoch == leading.epoch {
            leading.handovers.paused(pause);
            leading.review = true;
        }
    }
}
