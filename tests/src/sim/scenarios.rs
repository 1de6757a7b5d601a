//! The simulator's scenarios: scripted ones (`NAMED`), and ones that inject random faults
//! (`MIXES`).

mod bad_days;
mod balance;
mod cut_off;
mod damage;
mod delays;
mod election;
mod groups;
mod growth;
mod idempotency;
mod idle;
mod moves;
mod partial;
mod producers;
mod redrives;
mod repair;
mod replication;
mod transactions;
mod volumes;

use super::world::{Flow, World};
use super::{Scenario, changes, faults};

type Script = fn(&mut World) -> Flow;

const fn three(name: &'static str, script: Script) -> Scenario {
    Scenario {
        name,
        brokers: 3,
        voters: 3,
        script,
    }
}

const fn five(name: &'static str, script: Script) -> Scenario {
    Scenario {
        name,
        brokers: 5,
        voters: 5,
        script,
    }
}

const fn three_of_five(name: &'static str, script: Script) -> Scenario {
    Scenario {
        name,
        brokers: 5,
        voters: 3,
        script,
    }
}

/// The scenarios that inject a random sequence of faults.
pub const MIXES: [Scenario; 9] = [
    three("ordinary_3", faults::ordinary),
    Scenario {
        name: "ordinary_5",
        brokers: 5,
        voters: 3,
        script: faults::ordinary,
    },
    three("election_storm_3", faults::election_storm),
    five("election_storm_5", faults::election_storm),
    three("replication_storm", faults::replication_storm),
    Scenario {
        name: "changes_5",
        brokers: 5,
        voters: 3,
        script: changes::changes,
    },
    three("transactions_3", transactions::transactions_under_faults),
    three(
        "transaction_storm",
        transactions::transactions_in_a_replication_storm,
    ),
    three("damage_storm", damage::damage_storm),
];

/// The scripted scenarios. Each one reproduces a situation in which a simpler design of the
/// protocol would fail.
pub const NAMED: &[Scenario] = &[
    three(
        "split_brain_classic_bully",
        election::split_brain_classic_bully,
    ),
    three(
        "late_coordinator_message",
        election::late_coordinator_message,
    ),
    three(
        "promise_forgotten_on_crash",
        election::promise_forgotten_on_crash,
    ),
    five("double_vote_same_epoch", election::double_vote_same_epoch),
    three(
        "winner_keeps_own_stale_image",
        election::winner_keeps_own_stale_image,
    ),
    three(
        "compare_version_without_epoch",
        election::compare_version_without_epoch,
    ),
    three(
        "zombie_proposal_unfenced",
        election::zombie_proposal_unfenced,
    ),
    three("figure8_old_tag", election::figure8_old_tag),
    five("act_before_commit", election::act_before_commit),
    three(
        "sigstop_coordinator_wakes",
        election::sigstop_coordinator_wakes,
    ),
    three("amnesiac_voter", election::amnesiac_voter),
    three(
        "two_amnesiacs_found_a_cluster",
        election::two_amnesiacs_found_a_cluster,
    ),
    Scenario {
        name: "sole_founder_loses_its_volume",
        brokers: 3,
        voters: 1,
        script: election::sole_founder_loses_its_volume,
    },
    Scenario {
        name: "one_voter_becomes_three",
        brokers: 3,
        voters: 1,
        script: growth::one_voter_becomes_three,
    },
    three(
        "highest_id_hears_but_cannot_win",
        election::highest_id_hears_but_cannot_win,
    ),
    three("flapping_highest_id", election::flapping_highest_id),
    three("deaf_voter_campaigns", election::deaf_voter_campaigns),
    three(
        "isr_shrunk_before_commit",
        replication::isr_shrunk_before_commit,
    ),
    three(
        "isr_expansion_not_counted",
        replication::isr_expansion_not_counted,
    ),
    five("join_against_hw_only", replication::join_against_hw_only),
    three("truncate_to_hw", replication::truncate_to_hw),
    three(
        "fast_leader_change_divergence",
        replication::fast_leader_change_divergence,
    ),
    three(
        "ack_counts_unverified_suffix",
        replication::ack_counts_unverified_suffix,
    ),
    three(
        "unconfirmed_suffix_is_truncated",
        replication::unconfirmed_suffix_is_truncated,
    ),
    three(
        "follower_ignores_leader_epoch",
        replication::follower_ignores_leader_epoch,
    ),
    three(
        "wiped_replica_still_in_isr",
        replication::wiped_replica_still_in_isr,
    ),
    three(
        "join_request_outlives_restart",
        replication::join_request_outlives_restart,
    ),
    three(
        "late_registration_of_a_dead_process",
        replication::late_registration_of_a_dead_process,
    ),
    three("last_replica_standing", replication::last_replica_standing),
    five(
        "last_replica_is_already_lost",
        replication::last_replica_is_already_lost,
    ),
    three(
        "leader_resumes_same_epoch",
        replication::leader_resumes_same_epoch,
    ),
    three(
        "commits_with_too_few_copies",
        replication::commits_with_too_few_copies,
    ),
    three(
        "stale_replica_is_not_elected",
        replication::stale_replica_is_not_elected,
    ),
    three("log_loses_its_end", damage::log_loses_its_end),
    three(
        "intact_replica_returns_late",
        damage::intact_replica_returns_late,
    ),
    three(
        "awaited_replica_is_given_up",
        damage::awaited_replica_is_given_up,
    ),
    three(
        "verified_replica_leads_alone",
        damage::verified_replica_leads_alone,
    ),
    three(
        "damage_undoes_a_truncation",
        damage::damage_undoes_a_truncation,
    ),
    three(
        "voter_forgets_during_a_full_restart",
        damage::voter_forgets_during_a_full_restart,
    ),
    three("leader_disk_hangs", partial::leader_disk_hangs),
    three("one_disk_is_slow", partial::one_disk_is_slow),
    three("all_disks_are_slow", partial::all_disks_are_slow),
    three("all_links_are_slow", partial::all_links_are_slow),
    three(
        "new_cluster_on_slow_links",
        partial::new_cluster_on_slow_links,
    ),
    three(
        "new_cluster_on_slow_disks",
        partial::new_cluster_on_slow_disks,
    ),
    three(
        "disk_is_slow_again_and_again",
        partial::disk_is_slow_again_and_again,
    ),
    three(
        "leader_reaches_no_follower",
        partial::leader_reaches_no_follower,
    ),
    three(
        "controller_loses_large_packets",
        partial::controller_loses_large_packets,
    ),
    three("one_link_is_cut", partial::one_link_is_cut),
    three("one_broker_is_starved", partial::one_broker_is_starved),
    three(
        "leader_is_at_its_connection_limit",
        partial::leader_is_at_its_connection_limit,
    ),
    three("broker_is_cut_off", cut_off::broker_is_cut_off),
    three(
        "fenced_broker_reaches_its_replicas",
        cut_off::fenced_broker_reaches_its_replicas,
    ),
    five(
        "broker_reaches_only_the_controller",
        cut_off::broker_reaches_only_the_controller,
    ),
    five(
        "draining_broker_stays_in_contact",
        cut_off::draining_broker_stays_in_contact,
    ),
    five(
        "controller_majority_is_lost",
        cut_off::controller_majority_is_lost,
    ),
    three(
        "repair_meets_a_diverged_replica",
        repair::repair_meets_a_diverged_replica,
    ),
    three(
        "corrupt_volume_is_replaced",
        repair::corrupt_volume_is_replaced,
    ),
    three(
        "corrupt_volume_has_the_only_replica",
        repair::corrupt_volume_has_the_only_replica,
    ),
    three(
        "corrupt_volume_has_a_needed_vote",
        repair::corrupt_volume_has_a_needed_vote,
    ),
    three(
        "idle_partitions_are_forgotten",
        idle::idle_partitions_are_forgotten,
    ),
    five("move_ends_before_sync", moves::move_ends_before_sync),
    five(
        "drained_broker_is_taken_away",
        moves::drained_broker_is_taken_away,
    ),
    five(
        "replica_moved_away_and_back",
        moves::replica_moved_away_and_back,
    ),
    three_of_five("rebalance_under_faults", balance::rebalance_under_faults),
    three_of_five(
        "rebalance_with_a_broker_down",
        balance::rebalance_with_a_broker_down,
    ),
    three_of_five(
        "broker_forgotten_too_early",
        balance::broker_forgotten_too_early,
    ),
    three_of_five(
        "replica_discards_what_it_proved",
        balance::replica_discards_what_it_proved,
    ),
    three(
        "retry_after_ambiguous_timeout",
        producers::retry_after_ambiguous_timeout,
    ),
    three(
        "idempotency_keys_under_faults",
        idempotency::idempotency_keys_under_faults,
    ),
    three(
        "replaced_leader_denies_a_record",
        producers::replaced_leader_denies_a_record,
    ),
    three(
        "replaced_leader_answers_from_memory",
        producers::replaced_leader_answers_from_memory,
    ),
    three("zombie_consumer_commit", groups::zombie_consumer_commit),
    three(
        "group_coordinator_failover_steals",
        groups::group_coordinator_failover_steals,
    ),
    three(
        "group_of_two_topics_loses_members",
        groups::group_of_two_topics_loses_members,
    ),
    three("kafka_members_rebalance", groups::kafka_members_rebalance),
    three(
        "kafka_members_under_faults",
        groups::kafka_members_under_faults,
    ),
    three(
        "kafka_subscribers_rebalance",
        groups::kafka_subscribers_rebalance,
    ),
    three(
        "kafka_subscribers_under_faults",
        groups::kafka_subscribers_under_faults,
    ),
    three(
        "assigning_members_meet_others",
        groups::assigning_members_meet_others,
    ),
    three(
        "workers_of_lost_coordinators",
        groups::workers_of_lost_coordinators,
    ),
    three("redrives_under_faults", redrives::redrives_under_faults),
    three(
        "late_transactional_requests",
        transactions::late_transactional_requests,
    ),
    three(
        "coordinator_cut_off_at_commit",
        transactions::coordinator_cut_off_at_commit,
    ),
    three("delays_under_faults", delays::delays_under_faults),
    three(
        "voter_replaced_in_one_step",
        bad_days::voter_replaced_in_one_step,
    ),
    three(
        "cpu_starved_wakes_and_campaigns",
        bad_days::cpu_starved_wakes_and_campaigns,
    ),
    three("prevote_ping_pong", bad_days::prevote_ping_pong),
    three(
        "slow_leader_disk_evicts_isr",
        bad_days::slow_leader_disk_evicts_isr,
    ),
    three(
        "delete_recreate_same_name",
        bad_days::delete_recreate_same_name,
    ),
    three(
        "consumer_out_of_range_after_failover",
        bad_days::consumer_out_of_range_after_failover,
    ),
    three(
        "founder_replaced_while_founding",
        volumes::founder_replaced_while_founding,
    ),
    three("pv_rollback", volumes::pv_rollback),
    three("pv_rollback_of_a_voter", volumes::pv_rollback_of_a_voter),
    three(
        "most_voters_are_rolled_back",
        volumes::most_voters_are_rolled_back,
    ),
    three(
        "controller_hears_only_old_copies",
        volumes::controller_hears_only_old_copies,
    ),
    three("disk_full_voter_grants", volumes::disk_full_voter_grants),
    three(
        "pod_new_ip_old_ip_reused",
        volumes::pod_new_ip_old_ip_reused,
    ),
    three(
        "mixed_version_drops_field",
        volumes::mixed_version_drops_field,
    ),
    three(
        "process_without_registration",
        volumes::process_without_registration,
    ),
    three("discovery_restart_empty", election::discovery_restart_empty),
    three(
        "candidate_survives_same_epoch_accept",
        election::candidate_survives_same_epoch_accept,
    ),
    five("split_brain_of_five", election::split_brain_classic_bully),
];

/// Returns the scenario with the given name.
pub fn named(name: &str) -> Option<Scenario> {
    MIXES
        .iter()
        .chain(NAMED)
        .find(|scenario| scenario.name == name)
        .copied()
}
