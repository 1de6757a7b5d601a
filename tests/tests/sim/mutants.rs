//! Mutation tests, which show that the simulator can find bugs. Each test disables one protocol
//! rule, and runs matching scenarios with a limited number of seeds. At least one run must report a
//! broken invariant.

use pubsub_core::rules::Weakening;
use pubsub_tests::sim::scenarios::named;
use pubsub_tests::sim::search;

/// Disables `rule`, and runs scenarios until an invariant breaks. Then checks that the same seed
/// passes with the rule enabled. `places` lists each scenario's name and the number of seeds to
/// try.
fn found(rule: Weakening, places: &[(&str, u64)]) {
    for (name, seeds) in places {
        let scenario = named(name).unwrap();
        let Some(violation) = search(1, *seeds, &scenario, &[rule]) else {
            continue;
        };
        let seed = violation.seed;
        println!(
            "{rule:?}: {:?} in {name} with seed {seed} at {} ms: {}",
            violation.invariant, violation.at_ms, violation.detail
        );
        let clean = search(seed, 1, &scenario, &[]);
        assert!(
            clean.is_none(),
            "{name} fails with all rules on: {}",
            clean.unwrap()
        );
        return;
    }
    panic!("without {rule:?} nothing breaks in {places:?}");
}

macro_rules! mutants {
    ($($test:ident: $rule:ident in $($name:literal x $seeds:literal),+;)*) => {
        $(#[test] fn $test() { found(Weakening::$rule, &[$(($name, $seeds)),+]); })*
        /// Every rule that can be disabled.
        pub(crate) const TESTED: &[Weakening] = &[$(Weakening::$rule),*];
        // This exhaustive match fails to compile if a `Weakening` variant has no mutation test.
        #[allow(unreachable_patterns, reason = "some rules have several tests")]
        const _: fn(Weakening) = |rule| match rule {
            $(Weakening::$rule)|* => (),
            // This simulator has no compaction. `process/compaction.rs` weakens whole brokers.
            Weakening::AnyLogContinued | Weakening::TombstonesRemovedAlone => (),
            Weakening::RepairMixesLogs | Weakening::OldLogRead => (),
            // `pubsub-simulate sample` runs a saved plan without each of these.
            Weakening::SkippedKeysForgotten | Weakening::EarlierExpiryForgotten => (),
            Weakening::LossesNotFollowed | Weakening::PartsAppliedAtOnce => (),
            Weakening::FencedOneByOne | Weakening::FailedDeadLettersCount => (),
            Weakening::FailedDeliveriesCount | Weakening::FailedMarkersCount => (),
            Weakening::FailedRewritesCount | Weakening::FailedRepairsCount => (),
        };
    };
}

mutants! {
    winning_without_a_majority_is_found: NoMajority in "split_brain_classic_bully" x 5;
    obeying_a_stale_coordinator_is_found: ObeyStaleCoordinator in "late_coordinator_message" x 10;
    an_unsynced_promise_is_found: PromiseNotPersisted in "promise_forgotten_on_crash" x 10, "election_storm_3" x 50;
    a_double_vote_is_found: DoubleVote in "double_vote_same_epoch" x 20, "election_storm_5" x 100;
    keeping_the_own_image_is_found: KeepOwnImage in "winner_keeps_own_stale_image" x 10, "election_storm_3" x 50;
    comparing_versions_only_is_found: CompareVersionOnly in "compare_version_without_epoch" x 10, "election_storm_3" x 100;
    a_missing_fence_is_found: NoEpochFence in "zombie_proposal_unfenced" x 10, "election_storm_3" x 50;
    a_missing_barrier_is_found: NoBarrier in "figure8_old_tag" x 20, "election_storm_3" x 50;
    obeying_uncommitted_images_is_found: ApplyUncommitted in "act_before_commit" x 5;
    a_voter_without_memory_is_found: AmnesiacVoter in "amnesiac_voter" x 20, "ordinary_3" x 100;
    a_promise_to_any_volume_is_found: PromiseNamesBroker in "founder_replaced_while_founding" x 10;
    trusting_an_old_copy_is_found: OldCopyTrusted in "pv_rollback" x 5;
    trusting_an_old_copy_s_vote_is_found: OldCopyTrusted in "pv_rollback_of_a_voter" x 20;
    an_election_among_old_copies_is_found: OldCopiesElect in "most_voters_are_rolled_back" x 5;
    a_majority_of_old_copies_is_found: OldCopiesKeepController in "controller_hears_only_old_copies" x 5;
    a_stuck_controller_is_found: StuckControllerStays in "controller_loses_large_packets" x 5;
    reading_any_level_is_found: AnyFeatureLevel in "mixed_version_drops_field" x 2;
    founding_by_majority_is_found: GenesisByMajority in "two_amnesiacs_found_a_cluster" x 5;
    asking_only_founders_is_found: OnlyFoundersAsked in "sole_founder_loses_its_volume" x 2;
    a_surviving_candidacy_is_found: CandidateSurvivesAccept in
        "candidate_survives_same_epoch_accept" x 20, "election_storm_5" x 100;
    shrinking_before_the_commit_is_found: ShrinkBeforeCommit in "isr_shrunk_before_commit" x 5;
    not_counting_a_pending_member_is_found: PendingNotCounted in "isr_expansion_not_counted" x 10;
    joining_at_the_high_watermark_is_found: JoinAtHighWatermark in "join_against_hw_only" x 10;
    truncating_to_the_high_watermark_is_found: TruncateToHighWatermark in "truncate_to_hw" x 10;
    not_searching_by_epoch_is_found: NoEpochSearch in "fast_leader_change_divergence" x 10;
    acking_the_own_log_end_is_found: AckOwnLogEnd in "ack_counts_unverified_suffix" x 10;
    ignoring_the_leader_epoch_is_found: IgnoreLeaderEpoch in "follower_ignores_leader_epoch" x 10;
    a_wiped_in_sync_replica_is_found: WipedStaysInIsr in "wiped_replica_still_in_isr" x 5;
    ignoring_registrations_is_found: NoBrokerEpoch in "join_request_outlives_restart" x 10;
    a_missing_floor_is_found: NoIsrFloor in "last_replica_standing" x 5;
    an_unproven_survivor_is_found: UnprovenSurvivor in "last_replica_is_already_lost" x 5;
    committing_below_the_floor_is_found: CommitBelowMinIsr in "commits_with_too_few_copies" x 10;
    an_unclean_election_is_found: UncleanElection in "stale_replica_is_not_elected" x 5;
    ending_a_move_before_it_is_in_sync_is_found: MoveWithoutSync in "move_ends_before_sync" x 5, "changes_5" x 50;
    taking_a_broker_away_before_others_are_in_sync_is_found: DrainWithoutSync in "drained_broker_is_taken_away" x 5;
    rebalancing_an_unhealthy_cluster_is_found: RebalanceWhileUnhealthy in "rebalance_with_a_broker_down" x 5;
    forgetting_a_broker_with_replicas_is_found: ForgetWithReplicas in "broker_forgotten_too_early" x 5;
    discarding_proven_records_is_found: DiscardInSameEpoch in "replica_discards_what_it_proved" x 10;
    resuming_a_leader_epoch_is_found: ResumeLeaderEpoch in "leader_resumes_same_epoch" x 5;
    appending_whatever_the_sequence_is_found: NoSequenceCheck in "retry_after_ambiguous_timeout" x 5;
    followers_without_idempotency_keys_are_found: ReceiptsNotReplicated in "idempotency_keys_under_faults" x 10;
    accepting_a_reused_idempotency_key_is_found: KeyReuseAccepted in "idempotency_keys_under_faults" x 2;
    leading_without_proof_is_found: UnprovenLeadership in "replaced_leader_answers_from_memory" x 5, "ordinary_3" x 100;
    refusing_without_proof_is_found: UnprovenRefusal in "replaced_leader_denies_a_record" x 5;
    deleting_what_is_not_committed_is_found: TrimUncommitted in "replication_storm" x 40;
    taking_commits_of_anybody_is_found: FencedCommits in "zombie_consumer_commit" x 5;
    a_takeover_that_does_not_wait_is_found: TakeoverWithoutRelease in "assigning_members_meet_others" x 30;
    ending_sessions_by_a_failover_is_found: SessionsOfBefore in "group_coordinator_failover_steals" x 5;
    answering_before_the_commit_is_found: AnswerBeforeCommit in "group_coordinator_failover_steals" x 5;
    answering_workers_before_the_commit_is_found: AnswerBeforeCommit in "workers_of_lost_coordinators" x 20;
    handing_out_keys_together_is_found: KeysTogether in "workers_of_lost_coordinators" x 5;
    reporting_an_uncommitted_redrive_is_found: AnswerBeforeCommit in "redrives_under_faults" x 20;
    opening_an_unverified_transaction_is_found: UnverifiedTransactions in "late_transactional_requests" x 20;
    appending_a_repeated_marker_is_found: RepeatedMarkers in "late_transactional_requests" x 20;
    markers_before_the_decision_are_found: MarkersBeforeDecision in "coordinator_cut_off_at_commit" x 30;
    reading_open_transactions_is_found: StableAtHighWatermark in "late_transactional_requests" x 2;
    accepting_a_fenced_producer_is_found: UnfencedTransactions in "late_transactional_requests" x 10;
    delivering_as_a_new_producer_is_found: FreshDeliveryProducer in "delays_under_faults" x 2;
    reporting_an_uncommitted_cancellation_is_found: CancelledBeforeCommit in "delays_under_faults" x 60;
    leading_with_an_uncompared_log_is_found: NoLogComparison in "log_loses_its_end" x 20;
    giving_up_on_the_intact_replica_is_found: ComparisonTimesOut in "intact_replica_returns_late" x 3;
    comparing_record_epochs_only_is_found: NoVerifiedEpoch in "damage_undoes_a_truncation" x 10;
    electing_with_the_first_majority_is_found: NoWaitForVoters in "voter_forgets_during_a_full_restart" x 5;
    keeping_a_slow_leader_is_found: HandicappedLeads in "one_disk_is_slow" x 10;
    keeping_a_cut_off_leader_is_found: HandicappedLeads in "leader_reaches_no_follower" x 3;
    keeping_a_leader_that_refuses_clients_is_found: HandicappedLeads in "leader_is_at_its_connection_limit" x 2;
    keeping_a_slow_follower_is_found: ImpairedStaysInIsr in "one_disk_is_slow" x 3;
    blaming_a_broker_among_slow_ones_is_found: AbsoluteSlowness in "all_disks_are_slow" x 3;
    ignoring_slow_syncs_is_found: FixedTimeouts in "all_disks_are_slow" x 5;
    never_backing_off_is_found: FixedTimeouts in "all_links_are_slow" x 3;
    never_backing_off_in_a_new_cluster_is_found: FixedTimeouts in "new_cluster_on_slow_links" x 2;
    returning_at_once_is_found: NoReturnDelay in "disk_is_slow_again_and_again" x 2;
    blaming_healthy_followers_is_found: FollowersBlamed in "leader_reaches_no_follower" x 3;
    overlooking_a_hung_disk_is_found: NoWatchdog in "leader_disk_hangs" x 3;
    trusting_an_outdated_view_is_found: NeverDetached in "broker_is_cut_off" x 3;
    ignoring_the_own_fencing_is_found: FencingIgnored in "fenced_broker_reaches_its_replicas" x 5;
    ignoring_cut_links_is_found: LinksIgnored in "broker_reaches_only_the_controller" x 3;
    unreadiness_without_evidence_is_found: ExcludedBySilence in "controller_majority_is_lost" x 2;
    repairing_from_a_diverged_log_is_found: RepairFromAnyEpoch in "repair_meets_a_diverged_replica" x 10;
    giving_up_the_only_replica_is_found: ReplaceOnlyReplica in "corrupt_volume_has_the_only_replica" x 2;
    giving_up_a_needed_vote_is_found: ReplaceNeededVoter in "corrupt_volume_has_a_needed_vote" x 2;
    obeying_an_empty_map_is_found: DiscoveryReplaces in "discovery_restart_empty" x 2;
}
