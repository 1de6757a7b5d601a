//! Settings that only a build for tests has. `PUBSUB_TEST_WEAKEN` disables a protocol rule, so that
//! tests of whole brokers can prove that their checks detect the resulting violations.

use anyhow::Context;
use pubsub_core::rules::{Rules, Weakening};

const VARIABLE: &str = "PUBSUB_TEST_WEAKEN";

/// The weakenings that take effect in a broker. The others apply only to the core's simulator.
const SUPPORTED: &[Weakening] = &[
    Weakening::NoMajority,
    Weakening::ObeyStaleCoordinator,
    Weakening::PromiseNotPersisted,
    Weakening::DoubleVote,
    Weakening::KeepOwnImage,
    Weakening::CompareVersionOnly,
    Weakening::NoEpochFence,
    Weakening::NoBarrier,
    Weakening::ApplyUncommitted,
    Weakening::AmnesiacVoter,
    Weakening::PromiseNamesBroker,
    Weakening::OldCopyTrusted,
    Weakening::AnyFeatureLevel,
    Weakening::GenesisByMajority,
    Weakening::OnlyFoundersAsked,
    Weakening::CandidateSurvivesAccept,
    Weakening::ShrinkBeforeCommit,
    Weakening::PendingNotCounted,
    Weakening::JoinAtHighWatermark,
    Weakening::TruncateToHighWatermark,
    Weakening::NoEpochSearch,
    Weakening::AckOwnLogEnd,
    Weakening::IgnoreLeaderEpoch,
    Weakening::WipedStaysInIsr,
    Weakening::NoBrokerEpoch,
    Weakening::NoIsrFloor,
    Weakening::UnprovenSurvivor,
    Weakening::CommitBelowMinIsr,
    Weakening::UncleanElection,
    Weakening::MoveWithoutSync,
    Weakening::DrainWithoutSync,
    Weakening::RebalanceWhileUnhealthy,
    Weakening::ForgetWithReplicas,
    Weakening::DiscardInSameEpoch,
    Weakening::ResumeLeaderEpoch,
    Weakening::NoSequenceCheck,
    Weakening::ReceiptsNotReplicated,
    Weakening::KeyReuseAccepted,
    Weakening::UnprovenLeadership,
    Weakening::UnprovenRefusal,
    Weakening::TrimUncommitted,
    Weakening::FencedCommits,
    Weakening::TakeoverWithoutRelease,
    Weakening::SessionsOfBefore,
    Weakening::AnswerBeforeCommit,
    Weakening::KeysTogether,
    Weakening::UnverifiedTransactions,
    Weakening::RepeatedMarkers,
    Weakening::MarkersBeforeDecision,
    Weakening::StableAtHighWatermark,
    Weakening::UnfencedTransactions,
    Weakening::NoLogComparison,
    Weakening::ComparisonTimesOut,
    Weakening::NoVerifiedEpoch,
    Weakening::NoWaitForVoters,
    Weakening::HandicappedLeads,
    Weakening::ImpairedStaysInIsr,
    Weakening::AbsoluteSlowness,
    Weakening::FixedTimeouts,
    Weakening::NoReturnDelay,
    Weakening::FollowersBlamed,
    Weakening::NoWatchdog,
    Weakening::NeverDetached,
    Weakening::FencingIgnored,
    Weakening::LinksIgnored,
    Weakening::ExcludedBySilence,
    Weakening::ReplaceOnlyReplica,
    Weakening::ReplaceNeededVoter,
    Weakening::AnyLogContinued,
    Weakening::OldLogRead,
    Weakening::EarlierExpiryForgotten,
    Weakening::SkippedKeysForgotten,
    Weakening::TombstonesRemovedAlone,
    Weakening::RepairMixesLogs,
    Weakening::OldCopiesElect,
    Weakening::OldCopiesKeepController,
    Weakening::StuckControllerStays,
    Weakening::LossesNotFollowed,
    Weakening::PartsAppliedAtOnce,
    Weakening::FencedOneByOne,
    Weakening::FailedDeadLettersCount,
    Weakening::FailedDeliveriesCount,
    Weakening::FailedMarkersCount,
    Weakening::FailedRewritesCount,
    Weakening::FailedRepairsCount,
];

pub(super) fn from_environment() -> anyhow::Result<Rules> {
    let Some(name) = std::env::var_os(VARIABLE).filter(|name| !name.is_empty()) else {
        return Ok(Rules::default());
    };

    let rule = SUPPORTED
        .iter()
        .find(|rule| name == format!("{rule:?}").as_str())
        .with_context(|| format!("{VARIABLE} is {name:?}: use one of {SUPPORTED:?}"))?;
    Ok(Rules::all_but(&[*rule]))
}

/// Returns how long a new volume waits for its vote, if a test has set that.
pub(crate) fn vote_wait_ms() -> Option<u64> {
    std::env::var("PUBSUB_TEST_VOTE_WAIT_MS").ok()?.parse().ok()
}
