//! Switches for protocol rules. Tests disable individual rules to prove that their checks detect
//! the resulting violations.

/// A deliberate protocol bug that tests enable by disabling a rule. The names in parentheses are
/// scenarios from `tests/README.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Weakening {
    /// Classic Bully: win without a majority (`split_brain_classic_bully`).
    NoMajority,
    /// Accept COORDINATOR and HEARTBEAT of any epoch (`late_coordinator_message`).
    ObeyStaleCoordinator,
    /// Respond before the promise is synced (`promise_forgotten_on_crash`).
    PromiseNotPersisted,
    /// Grant one epoch to several candidates (`double_vote_same_epoch`).
    DoubleVote,
    /// The winner keeps its own image (`winner_keeps_own_stale_image`).
    KeepOwnImage,
    /// The freshest image is the one with the highest version (`compare_version_without_epoch`).
    CompareVersionOnly,
    /// Apply ACCEPT messages of older epochs (`zombie_proposal_unfenced`).
    NoEpochFence,
    /// Count an adopted image as committed under its old tag (`figure8_old_tag`).
    NoBarrier,
    /// Apply images before they are committed (`act_before_commit`).
    ApplyUncommitted,
    /// A voter with a new volume keeps its vote (`amnesiac_voter`).
    AmnesiacVoter,
    /// A promise is made to a broker id, regardless of the broker's volume
    /// (`founder_replaced_while_founding`).
    PromiseNamesBroker,
    /// An older copy of a volume is trusted as the current volume (`pv_rollback`).
    OldCopyTrusted,
    /// A broker accepts images of feature levels that it does not know
    /// (`mixed_version_drops_field`).
    AnyFeatureLevel,
    /// Any majority of empty voters may found a cluster (`two_amnesiacs_found_a_cluster`).
    GenesisByMajority,
    /// Empty founders create a cluster without regard to other brokers
    /// (`sole_founder_loses_its_volume`).
    OnlyFoundersAsked,
    /// An ACCEPT of its own epoch does not end a candidacy
    /// (`candidate_survives_same_epoch_accept`).
    CandidateSurvivesAccept,
    /// The leader drops members from its ISR before the change is committed
    /// (`isr_shrunk_before_commit`).
    ShrinkBeforeCommit,
    /// A replica whose addition to the ISR was requested does not count until the leader learns of
    /// the change (`isr_expansion_not_counted`).
    PendingNotCounted,
    /// A follower joins the ISR at the high watermark, regardless of where the leader's epoch
    /// starts (`join_against_hw_only`).
    JoinAtHighWatermark,
    /// Followers truncate to their high watermark on a new epoch (`truncate_to_hw`).
    TruncateToHighWatermark,
    /// Followers compare log ends only, not epochs (`fast_leader_change_divergence`).
    NoEpochSearch,
    /// Followers ack their own log end (`ack_counts_unverified_suffix`).
    AckOwnLogEnd,
    /// Followers accept replication items from older leaders (`follower_ignores_leader_epoch`).
    IgnoreLeaderEpoch,
    /// A wiped replica stays in its ISRs (`wiped_replica_still_in_isr`).
    WipedStaysInIsr,
    /// Acks and ISR requests are not bound to a registration (`join_request_outlives_restart`).
    NoBrokerEpoch,
    /// The ISR may shrink below `min_isr` (`last_replica_standing`).
    NoIsrFloor,
    /// The high watermark moves with fewer than `min_isr` in-sync replicas.
    CommitBelowMinIsr,
    /// A replica outside the ISR may replace a dead leader.
    UncleanElection,
    /// A move of replicas ends before the added ones are in sync.
    MoveWithoutSync,
    /// A replica that is moved off a draining broker immediately counts as in sync on its new
    /// broker.
    DrainWithoutSync,
    /// A rebalance starts moves while a broker is down or a replica is out of sync.
    RebalanceWhileUnhealthy,
    /// A draining broker can be forgotten while it holds replicas.
    ForgetWithReplicas,
    /// A removed replica discards its records although its leader may still count on them.
    DiscardInSameEpoch,
    /// A restarted leader keeps its leader epoch (`leader_resumes_same_epoch`).
    ResumeLeaderEpoch,
    /// Leaders append an idempotent producer's batches without checking their sequence
    /// (`retry_after_ambiguous_timeout`).
    NoSequenceCheck,
    /// A leader confirms its leadership without proof (`replaced_leader_answers_from_memory`).
    UnprovenLeadership,
    /// A leader rejects records based on the contents of its log, without proof that it still leads
    /// (`replaced_leader_denies_a_record`).
    UnprovenRefusal,
    /// Retention deletes records that are not committed.
    TrimUncommitted,
    /// A group coordinator accepts offset commits from any sender (`zombie_consumer_commit`).
    FencedCommits,
    /// A new group coordinator does not restart the members' sessions
    /// (`group_coordinator_failover_steals`).
    SessionsOfBefore,
    /// A group coordinator responds before the state in its response is committed.
    AnswerBeforeCommit,
    /// Several records with the same key are delivered to workers at the same time
    /// (`workers_of_lost_coordinators`).
    KeysTogether,
    /// Discovery's map replaces the known peers (`discovery_restart_empty`).
    DiscoveryReplaces,
    /// Leaders append a transaction's records without checking that it is still open.
    UnverifiedTransactions,
    /// Leaders append a marker again, so that it ends the producer's next transaction.
    RepeatedMarkers,
    /// A coordinator writes markers before its decision is committed.
    MarkersBeforeDecision,
    /// Readers of committed records do not stop at open transactions.
    StableAtHighWatermark,
    /// A coordinator accepts requests of replaced producers.
    UnfencedTransactions,
    /// A restarted replica leads without comparing its log (`log_loses_its_end`).
    NoLogComparison,
    /// A restarted replica leads alone once it has waited for the others
    /// (`intact_replica_returns_late`).
    ComparisonTimesOut,
    /// Logs are compared by the epochs of their records alone (`damage_undoes_a_truncation`).
    NoVerifiedEpoch,
    /// After a restart of all voters, the first majority elects a controller without waiting for
    /// the other voters (`voter_forgets_during_a_full_restart`).
    NoWaitForVoters,
    /// A leader keeps its partitions however slow or cut off it is (`one_disk_is_slow`,
    /// `leader_reaches_no_follower`).
    HandicappedLeads,
    /// A slow follower stays in sync for as long as it keeps up (`one_disk_is_slow`).
    ImpairedStaysInIsr,
    /// A broker counts as slow even if all others are too (`all_disks_are_slow`).
    AbsoluteSlowness,
    /// Timeouts do not grow with measured delays and failed elections (`all_disks_are_slow`).
    FixedTimeouts,
    /// A recurring fault does not delay its broker's return (`disk_is_slow_again_and_again`).
    NoReturnDelay,
    /// A leader removes followers from the ISR although it could not commit without them
    /// (`leader_reaches_no_follower`).
    FollowersBlamed,
    /// A write that never completes is not treated as a fault (`leader_disk_hangs`).
    NoWatchdog,
    /// A broker without a controller trusts its view of all partitions (`broker_is_cut_off`).
    NeverDetached,
    /// Any response of a peer counts as contact, even if this broker is fenced
    /// (`fenced_broker_reaches_its_replicas`).
    FencingIgnored,
    /// A broker with a controller keeps serving its clients, even if it cannot reach their
    /// partitions' leaders (`broker_reaches_only_the_controller`).
    LinksIgnored,
    /// A broker without a controller assumes that others serve without it
    /// (`controller_majority_is_lost`).
    ExcludedBySilence,
    /// A corrupt batch is replaced by any batch with its offsets
    /// (`repair_meets_a_diverged_replica`).
    RepairFromAnyEpoch,
    /// A corrupt volume is given up although a partition has no other in-sync replica
    /// (`corrupt_volume_has_the_only_replica`).
    ReplaceOnlyReplica,
    /// A corrupt volume is given up although its vote is needed
    /// (`corrupt_volume_has_a_needed_vote`).
    ReplaceNeededVoter,
}

/// The rules in effect, which are all rules unless a test has disabled some. Without the feature
/// `weakened`, no rule can be disabled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    off: u128,
}

impl Rules {
    /// Returns all rules but these.
    pub fn all_but(weakened: &[Weakening]) -> Self {
        Self {
            off: weakened
                .iter()
                .fold(0, |off, rule| off | 1 << (*rule as u64)),
        }
    }

    /// Returns whether a rule is switched off.
    pub fn without(self, rule: Weakening) -> bool {
        cfg!(any(test, feature = "weakened")) && self.off & (1 << (rule as u64)) != 0
    }

    /// Returns these rules with one rule enabled again.
    pub(crate) fn and(self, rule: Weakening) -> Self {
        Self {
            off: self.off & !(1 << (rule as u64)),
        }
    }
}
