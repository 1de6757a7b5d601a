//! One test for each simulator scenario that `tests/README.md` lists. Each test checks that the
//! invariants hold in a situation in which a simpler protocol would fail.

use pubsub_tests::sim::run;
use pubsub_tests::sim::scenarios::{NAMED, named};

/// The number of seeds that each scenario runs with.
const SEEDS: u64 = 8;

fn holds(name: &str) {
    let scenario = named(name).unwrap();
    for seed in 1..=SEEDS {
        if let Err(violation) = run(seed, &scenario, &[]) {
            panic!("{violation}");
        }
    }
}

macro_rules! scenarios {
    ($($name:ident)*) => {
        $(#[test] fn $name() { holds(stringify!($name)); })*
        const TESTED: &[&str] = &[$(stringify!($name)),*];
    };
}

scenarios! {
    split_brain_classic_bully
    split_brain_of_five
    late_coordinator_message
    promise_forgotten_on_crash
    double_vote_same_epoch
    winner_keeps_own_stale_image
    compare_version_without_epoch
    zombie_proposal_unfenced
    figure8_old_tag
    act_before_commit
    sigstop_coordinator_wakes
    amnesiac_voter
    two_amnesiacs_found_a_cluster
    sole_founder_loses_its_volume
    one_voter_becomes_three
    highest_id_hears_but_cannot_win
    flapping_highest_id
    deaf_voter_campaigns
    isr_shrunk_before_commit
    isr_expansion_not_counted
    join_against_hw_only
    truncate_to_hw
    fast_leader_change_divergence
    ack_counts_unverified_suffix
    unconfirmed_suffix_is_truncated
    follower_ignores_leader_epoch
    wiped_replica_still_in_isr
    join_request_outlives_restart
    late_registration_of_a_dead_process
    last_replica_standing
    last_replica_is_already_lost
    leader_resumes_same_epoch
    commits_with_too_few_copies
    stale_replica_is_not_elected
    log_loses_its_end
    intact_replica_returns_late
    awaited_replica_is_given_up
    verified_replica_leads_alone
    damage_undoes_a_truncation
    voter_forgets_during_a_full_restart
    leader_disk_hangs
    one_disk_is_slow
    all_disks_are_slow
    all_links_are_slow
    new_cluster_on_slow_links
    new_cluster_on_slow_disks
    disk_is_slow_again_and_again
    leader_reaches_no_follower
    one_link_is_cut
    one_broker_is_starved
    leader_is_at_its_connection_limit
    broker_is_cut_off
    draining_broker_stays_in_contact
    broker_reaches_only_the_controller
    fenced_broker_reaches_its_replicas
    controller_majority_is_lost
    repair_meets_a_diverged_replica
    corrupt_volume_is_replaced
    corrupt_volume_has_the_only_replica
    corrupt_volume_has_a_needed_vote
    idle_partitions_are_forgotten
    move_ends_before_sync
    drained_broker_is_taken_away
    replica_moved_away_and_back
    rebalance_under_faults
    rebalance_with_a_broker_down
    broker_forgotten_too_early
    replica_discards_what_it_proved
    retry_after_ambiguous_timeout
    idempotency_keys_under_faults
    replaced_leader_denies_a_record
    replaced_leader_answers_from_memory
    zombie_consumer_commit
    group_coordinator_failover_steals
    group_of_two_topics_loses_members
    kafka_members_rebalance
    kafka_members_under_faults
    kafka_subscribers_rebalance
    kafka_subscribers_under_faults
    assigning_members_meet_others
    workers_of_lost_coordinators
    redrives_under_faults
    late_transactional_requests
    coordinator_cut_off_at_commit
    delays_under_faults
    voter_replaced_in_one_step
    cpu_starved_wakes_and_campaigns
    prevote_ping_pong
    slow_leader_disk_evicts_isr
    delete_recreate_same_name
    consumer_out_of_range_after_failover
    founder_replaced_while_founding
    pv_rollback
    pv_rollback_of_a_voter
    most_voters_are_rolled_back
    controller_hears_only_old_copies
    controller_loses_large_packets
    disk_full_voter_grants
    pod_new_ip_old_ip_reused
    mixed_version_drops_field
    process_without_registration
    discovery_restart_empty
    candidate_survives_same_epoch_accept
}

#[test]
fn every_named_scenario_is_tested() {
    let missing: Vec<_> = NAMED
        .iter()
        .map(|scenario| scenario.name)
        .filter(|name| !TESTED.contains(name))
        .collect();
    assert!(missing.is_empty(), "{missing:?}");
}
