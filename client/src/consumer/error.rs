//! The errors of a consumer.

use crate::transport::CallError;
use pubsub_api::ids::InvalidName;
use pubsub_api::wire::error::ProblemCode;

/// Why a consumer could not subscribe, poll or commit.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ConsumeError {
    /// The group id or consumer id is invalid.
    #[error(transparent)]
    Name(#[from] InvalidName),
    /// Other members of the group own all partitions.
    #[error("every partition of the topic already has a consumer in this group")]
    Busy,
    /// The membership has expired, or another consumer has taken over the partition. Other
    /// consumers may read the same records again.
    #[error("this consumer does not own partition {partition} any longer")]
    Fenced {
        /// The partition that this consumer no longer owns.
        partition: u32,
    },
    /// Another consumer with the same id has taken over. Every further call on this consumer fails
    /// with this error.
    #[error("another consumer with the same id has taken over in the group")]
    TakenOver,
    /// A request failed. The consumer keeps its position, so the call can be retried.
    #[error(transparent)]
    Call(CallError),
}

impl ConsumeError {
    /// Interprets the error of a commit in `partition`.
    pub(super) fn of_commit(self, partition: u32) -> Self {
        match self {
            Self::Call(error) if error.problem_code() == Some(ProblemCode::MemberFenced) => {
                Self::Fenced { partition }
            }
            error => error,
        }
    }

    /// Returns whether a broker rejected the request. After such a rejection, the consumer's
    /// requests for other partitions may still succeed.
    pub fn is_refusal(&self) -> bool {
        match self {
            Self::Busy | Self::Fenced { .. } => true,
            Self::Name(_) | Self::TakenOver => false,
            Self::Call(error) => error.problem().is_some(),
        }
    }
}

impl From<CallError> for ConsumeError {
    fn from(error: CallError) -> Self {
        match error.problem() {
            Some(problem) if problem.taken_over == Some(true) => Self::TakenOver,
            Some(problem) if problem.code() == ProblemCode::GroupBusy => Self::Busy,
            _ => Self::Call(error),
        }
    }
}
