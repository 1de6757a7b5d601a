//! Releases the jobs of a response that nobody waits for any more.

use super::{Verdicts, WorkRequest};
use crate::group::selectors::{Operation, SelectorReply};
use crate::group::{GroupReply, GroupRequest, Reader};
use crate::ids::{GroupId, TopicId};

/// The group for which a request takes jobs.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Recipient {
    group: GroupId,
    /// `None` for a selector, whose response names the topic.
    topic: Option<TopicId>,
}

impl Recipient {
    /// Returns `None` unless the request takes jobs.
    pub fn of(request: &GroupRequest) -> Option<Self> {
        let (group, topic) = match request {
            GroupRequest::Work(work) if work.take.is_some() => (&work.group, Some(work.topic)),
            GroupRequest::Selector {
                reader: Reader::Group(group),
                operation: Operation::Take(_),
                ..
            } => (group, None),
            _ => return None,
        };
        let group = group.clone();
        Some(Self { group, topic })
    }

    /// Returns the request that releases the jobs of a response that could not be sent, if it has
    /// any. They would otherwise stay in flight until their timeout, which can be hours.
    pub fn release(self, unsent: GroupReply) -> Option<GroupRequest> {
        let (topic, worked) = match unsent {
            GroupReply::Worked(worked) => (self.topic?, worked),
            GroupReply::Selector {
                outcome: SelectorReply::Worked(any),
            } => (any.topic?, any.worked),
            _ => return None,
        };

        let back = Vec::from_iter(worked.taken.into_iter().map(|(receipt, _)| receipt));
        if back.is_empty() {
            return None;
        }
        Some(GroupRequest::Work(WorkRequest {
            group: self.group,
            topic,
            // The queues of these jobs exist already.
            partitions: 0,
            verdicts: Verdicts {
                back,
                ..Verdicts::default()
            },
            take: None,
        }))
    }
}
