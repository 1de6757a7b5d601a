//! Switches for protocol rules. Tests disable individual rules to prove that their checks detect
//! the resulting violations.

/// A deliberate protocol bug that tests enable by disabling a rule. The names in parentheses are
/// scenarios from `tests/README.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Weakening {
    /// A candidate becomes controller without a majority of the voters, as in the classic Bully
    /// algorithm (`split_brain_classic_bully`).
    NoMajority,
    /// Brokers accept COORDINATOR and HEARTBEAT messages of any epoch (`late_coordinator_message`).
    ObeyStaleCoordinator,
    /// A voter responds to a candidate before its promise is synced to disk
    /// (`promise_forgotten_on_crash`).
    PromiseNotPersisted,
    /// A voter promises the same epoch to several candidates (`double_vote_same_epoch`).
    DoubleVote,
    /// The winner of an election keeps its own image, even if a voter has a newer one
    /// (`winner_keeps_own_stale_image`).
    KeepOwnImage,
    /// Images are compared by version alone, ignoring their epochs
    /// (`compare_version_without_epoch`).
    CompareVersionOnly,
    /// A voter accepts a proposed image (an ACCEPT message) although it has already promised a
    /// newer epoch than the proposer's (`zombie_proposal_unfenced`).
    NoEpochFence,
    /// A new controller takes over the previous controller's image, and commits it under the
    /// image's old epoch and version. The correct behavior is to commit it under the new
    /// controller's epoch (`figure8_old_tag`).
    NoBarrier,
    /// Brokers apply images before the images are committed (`act_before_commit`).
    ApplyUncommitted,
    /// A voter that has lost its volume may still vote with its new volume, although it has
    /// forgotten its earlier votes (`amnesiac_voter`).
    AmnesiacVoter,
    /// A voter's promise (its vote in an epoch) names only the candidate's broker id, and not the
    /// candidate's volume. The promise then also counts for the same broker with a new volume
    /// (`founder_replaced_while_founding`).
    PromiseNamesBroker,
    /// A broker that restarts on an older copy of its volume, such as a restored snapshot, is
    /// treated as if it had lost no data (`pv_rollback`).
    OldCopyTrusted,
    /// A broker accepts images of feature levels that it does not know
    /// (`mixed_version_drops_field`).
    AnyFeatureLevel,
    /// A majority of the initial voters may create a new cluster if their volumes are empty. The
    /// correct rule requires all initial voters to have empty volumes
    /// (`two_amnesiacs_found_a_cluster`).
    GenesisByMajority,
    /// Founding voters with empty volumes create a new cluster without first checking with the
    /// other known brokers (`sole_founder_loses_its_volume`).
    OnlyFoundersAsked,
    /// A candidate for controller keeps campaigning after it has received an ACCEPT message (an
    /// image proposal) from the winner of the same epoch (`candidate_survives_same_epoch_accept`).
    CandidateSurvivesAccept,
    /// The leader drops members from its ISR before the change is committed
    /// (`isr_shrunk_before_commit`).
    ShrinkBeforeCommit,
    /// While its request to add a replica to the ISR is pending, a leader commits records without
    /// that replica's acks (`isr_expansion_not_counted`).
    PendingNotCounted,
    /// A follower joins the ISR as soon as it reaches the high watermark, even if it has not
    /// reached the start of the leader's epoch (`join_against_hw_only`).
    JoinAtHighWatermark,
    /// Followers truncate to their high watermark on a new epoch (`truncate_to_hw`).
    TruncateToHighWatermark,
    /// To decide whether its log matches the leader's, a follower compares only the end offsets,
    /// and ignores the leader epochs of the records (`fast_leader_change_divergence`).
    NoEpochSearch,
    /// A follower acknowledges its own log end, although only part of its log is proven to match
    /// the leader's (`ack_counts_unverified_suffix`).
    AckOwnLogEnd,
    /// Followers accept replicated records from a leader whose leader epoch is outdated
    /// (`follower_ignores_leader_epoch`).
    IgnoreLeaderEpoch,
    /// A replica whose volume was wiped stays in the ISR (`wiped_replica_still_in_isr`).
    WipedStaysInIsr,
    /// A broker's acks and ISR change requests remain valid after the broker has restarted and
    /// registered again (`join_request_outlives_restart`).
    NoBrokerEpoch,
    /// The ISR may shrink below `min_isr` (`last_replica_standing`).
    NoIsrFloor,
    /// Fencing may shrink an ISR to one replica that has not responded since
    /// (`last_replica_is_already_lost`).
    UnprovenSurvivor,
    /// The high watermark moves with fewer than `min_isr` in-sync replicas.
    CommitBelowMinIsr,
    /// A replica outside the ISR may replace a dead leader.
    UncleanElection,
    /// A replica move completes before the added replicas are in sync.
    MoveWithoutSync,
    /// A replica that is moved off a draining broker immediately counts as in sync on its new
    /// broker.
    DrainWithoutSync,
    /// A rebalance starts moves while a broker is down or a replica is out of sync.
    RebalanceWhileUnhealthy,
    /// A draining broker can be removed from the cluster's metadata (forgotten) while it still
    /// holds replicas.
    ForgetWithReplicas,
    /// A replica that was removed from a partition discards its records before the leader epoch
    /// changes, although the current leader may still rely on that replica.
    DiscardInSameEpoch,
    /// A restarted leader keeps its leader epoch (`leader_resumes_same_epoch`).
    ResumeLeaderEpoch,
    /// Leaders append an idempotent producer's batches without checking their sequence
    /// (`retry_after_ambiguous_timeout`).
    NoSequenceCheck,
    /// Followers do not remember the idempotency keys of the batches that they copy
    /// (`idempotency_keys_under_faults`).
    ReceiptsNotReplicated,
    /// Leaders append a request whose idempotency key was used for a different request
    /// (`idempotency_keys_under_faults`).
    KeyReuseAccepted,
    /// A leader reports that it still leads a partition without checking that it has not been
    /// replaced (`replaced_leader_answers_from_memory`).
    UnprovenLeadership,
    /// A leader rejects records based on the contents of its log, without first confirming that it
    /// is still the leader (`replaced_leader_denies_a_record`).
    UnprovenRefusal,
    /// Retention deletes records that are not committed.
    TrimUncommitted,
    /// A group coordinator accepts offset commits from any sender (`zombie_consumer_commit`).
    FencedCommits,
    /// A coordinator that takes a group's assignment over does not wait until the members have
    /// released their partitions (`assigning_members_meet_others`).
    TakeoverWithoutRelease,
    /// A new group coordinator does not restart the members' session timeouts
    /// (`group_coordinator_failover_steals`).
    SessionsOfBefore,
    /// A group coordinator responds before the state in its response is committed.
    AnswerBeforeCommit,
    /// Several records with the same key are delivered to workers at the same time
    /// (`workers_of_lost_coordinators`).
    KeysTogether,
    /// A broker replaces its list of known peers with the list from the discovery service, instead
    /// of merging the two lists (`discovery_restart_empty`).
    DiscoveryReplaces,
    /// Leaders append a transaction's records without checking that it is still open.
    UnverifiedTransactions,
    /// When a transaction marker is sent again, the leader appends it again. The duplicate marker
    /// wrongly ends the producer's next transaction.
    RepeatedMarkers,
    /// A transaction coordinator writes commit or abort markers to the partitions before its
    /// decision to commit or abort is committed to its own log.
    MarkersBeforeDecision,
    /// Readers can read past the first record of a transaction that is still open, because the last
    /// stable offset always equals the high watermark.
    StableAtHighWatermark,
    /// A transaction coordinator accepts requests from a producer even after a newer producer has
    /// taken over its transactional id.
    UnfencedTransactions,
    /// A delivery of delayed records uses a new producer id for each attempt, instead of the one in
    /// its intent (`delays_under_faults`).
    FreshDeliveryProducer,
    /// Delayed records are reported as cancelled before the cancellation is committed
    /// (`delays_under_faults`).
    CancelledBeforeCommit,
    /// A restarted replica starts to lead without comparing its log with the logs of the other
    /// in-sync replicas, although its log may have lost records (`log_loses_its_end`).
    NoLogComparison,
    /// A restarted replica starts to lead when its wait for the other replicas times out, even if
    /// it has not compared its log with any other replica's log (`intact_replica_returns_late`).
    ComparisonTimesOut,
    /// When replicas compare their logs after a restart, they use only the leader epochs of the
    /// records. They ignore each replica's stored `verified` state, which records how far its log
    /// is known to match a leader's log (`damage_undoes_a_truncation`).
    NoVerifiedEpoch,
    /// After a restart of all voters, the first majority elects a controller without waiting for
    /// the other voters (`voter_forgets_during_a_full_restart`).
    NoWaitForVoters,
    /// A leader keeps its partitions however slow or cut off it is (`one_disk_is_slow`,
    /// `leader_reaches_no_follower`).
    HandicappedLeads,
    /// A follower that is known to be slow stays in the ISR as long as it does not exceed the lag
    /// limit (`one_disk_is_slow`).
    ImpairedStaysInIsr,
    /// A broker is reported as slow even if all other brokers are equally slow
    /// (`all_disks_are_slow`).
    AbsoluteSlowness,
    /// Timeouts do not grow with measured delays and failed elections (`all_disks_are_slow`).
    FixedTimeouts,
    /// A broker whose fault keeps recurring is considered healthy again as quickly as after its
    /// first fault (`disk_is_slow_again_and_again`).
    NoReturnDelay,
    /// A leader removes lagging followers from the ISR even if the remaining members could not
    /// commit records either (`leader_reaches_no_follower`).
    FollowersBlamed,
    /// A write that never completes is not treated as a fault (`leader_disk_hangs`).
    NoWatchdog,
    /// A broker that has lost contact with the controller keeps serving all partitions as if its
    /// state were current (`broker_is_cut_off`).
    NeverDetached,
    /// A broker considers itself in contact with the cluster whenever any peer responds, even if
    /// the controller has fenced the broker (`fenced_broker_reaches_its_replicas`).
    FencingIgnored,
    /// A broker that can reach the controller keeps serving its clients, even if it cannot reach
    /// the leaders of the partitions that the clients use (`broker_reaches_only_the_controller`).
    LinksIgnored,
    /// A broker that has lost contact with the controller assumes that the other brokers keep
    /// serving without it. The correct rule requires evidence for that
    /// (`controller_majority_is_lost`).
    ExcludedBySilence,
    /// A corrupt batch is replaced by any batch that has the same offsets, even if that batch is
    /// from a different leader epoch (`repair_meets_a_diverged_replica`).
    RepairFromAnyEpoch,
    /// A broker discards its corrupt volume although it is the only in-sync replica of a partition
    /// (`corrupt_volume_has_the_only_replica`).
    ReplaceOnlyReplica,
    /// A broker discards its corrupt volume although the other voters cannot form a majority
    /// without this broker. Discarding the volume costs the broker its vote in controller elections
    /// (`corrupt_volume_has_a_needed_vote`).
    ReplaceNeededVoter,
    /// A follower continues any log with its leader's compacted batches, although they may lack the
    /// tombstones and markers for that log's records.
    AnyLogContinued,
    /// A follower serves readers from a log that may still have to start over.
    OldLogRead,
    /// A change of a topic's settings does not record which tombstones have expired until then.
    EarlierExpiryForgotten,
    /// A follower that skips deleted records does not learn their idempotency keys.
    SkippedKeysForgotten,
    /// A replica removes tombstones and markers before the others have compacted past them.
    TombstonesRemovedAlone,
    /// A repair replaces only the corrupt part of a compacted log, however far its source has
    /// compacted.
    RepairMixesLogs,
    /// A candidate ignores a voter's proof that its volume is an old copy
    /// (`most_voters_are_rolled_back`).
    OldCopiesElect,
    /// A controller counts old copies toward its majority (`controller_hears_only_old_copies`).
    OldCopiesKeepController,
    /// An unfit controller that cannot commit keeps sending heartbeats
    /// (`controller_loses_large_packets`).
    StuckControllerStays,
    /// Offsets and queues stay where they are when a log loses its end.
    LossesNotFollowed,
    /// The parts of a mirrored or restored queue take effect one by one.
    PartsAppliedAtOnce,
    /// A stopping broker leaves its ISRs at once, although the others may be stopping too.
    FencedOneByOne,
    /// A job ends although its dead letter could not be written.
    FailedDeadLettersCount,
    /// Delayed records count as delivered although their publish failed.
    FailedDeliveriesCount,
    /// A transaction is complete although a marker could not be written.
    FailedMarkersCount,
    /// Compaction goes on although it could not replace a batch.
    FailedRewritesCount,
    /// A batch counts as repaired although its copy could not be stored.
    FailedRepairsCount,
}

/// The rules in effect, which are all rules unless a test has disabled some. Without the feature
/// `weakened`, no rule can be disabled.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    off: u128,
}

impl Rules {
    /// Returns a rule set in which the rules in `weakened` are disabled and all other rules are
    /// enabled.
    pub fn all_but(weakened: &[Weakening]) -> Self {
        Self {
            off: weakened
                .iter()
                .fold(0, |off, rule| off | 1 << (*rule as u64)),
        }
    }

    /// Returns whether a test has enabled the deliberate bug `rule`.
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
