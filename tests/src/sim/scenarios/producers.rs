//! Scenarios in which a client's response is lost, or in which a client sends a request to a leader
//! that has been replaced.

use super::replication::{cast, new_leader};
use crate::sim::drive::CONVERGE_MS;
use crate::sim::world::{Flow, World};
use pubsub_core::invariants::Invariant;
use pubsub_core::partition::AppendError;

/// A leader fails, and the response for a committed batch is lost. The producer resends the batch
/// to the next leader.
pub(super) fn retry_after_ambiguous_timeout(world: &mut World) -> Flow {
    let cast = cast(world)?;
    let before = world.logs.committed_end(cast.partition);
    world.produce(cast.leader, 0, cast.partition);
    world.lose_answers(0, cast.partition);
    let committed = world.run_until(CONVERGE_MS, |world| {
        world.logs.committed_end(cast.partition) > before
    })?;
    world.expect(committed, Invariant::V1, || {
        "the batch was not committed".to_owned()
    })?;
    world.kill(cast.leader);
    let next = new_leader(world, cast.partition, cast.leader)?;
    world.produce(next, 0, cast.partition);
    let settled = world.run_until(CONVERGE_MS, |world| !world.has_under_way(0, cast.partition))?;
    let duplicates = world.producers.duplicates;
    world.expect(settled && duplicates == 1, Invariant::P1, || {
        format!("{duplicates} batches were found to be there already")
    })?;
    world.heal_and_converge()
}

/// A leader does not know that it has been replaced, and lacks the records that its successor
/// accepted. It therefore sees a gap in a producer's sequence numbers. It must not report the
/// producer's record as definitely not stored, because the successor may have it. The producer
/// would then reuse the sequence number for another record.
pub(super) fn replaced_leader_denies_a_record(world: &mut World) -> Flow {
    let cast = cast(world)?;
    let settled = |world: &mut World| !world.has_under_way(0, cast.partition);
    world.produce(cast.leader, 0, cast.partition);
    world.run_until(CONVERGE_MS, settled)?;
    let ids: Vec<_> = world
        .ids()
        .into_iter()
        .filter(|id| *id != cast.leader)
        .collect();
    world.network.isolate(cast.leader, ids);
    let next = new_leader(world, cast.partition, cast.leader)?;
    world.produce(next, 0, cast.partition);
    let taken = world.run_until(CONVERGE_MS, settled)?;
    world.expect(taken, Invariant::V1, || {
        "the successor takes nothing".to_owned()
    })?;
    let before = world.logs.committed_end(cast.partition);
    world.produce(next, 0, cast.partition);
    world.lose_answers(0, cast.partition);
    world.run_until(CONVERGE_MS, |world| {
        world.logs.committed_end(cast.partition) > before
    })?;
    world.produce(cast.leader, 0, cast.partition);
    world.run_for(1_000)?;
    world.heal_and_converge()?;
    let told = world.producers.last_error.clone();
    let passed_on = matches!(told, Some(AppendError::NotLeader { .. }));
    world.expect(passed_on, Invariant::P1, || {
        format!("the replaced leader said {told:?}")
    })
}

/// A leader does not know that it has been replaced, and receives a request that it would serve
/// from its in-memory state. It must not serve the request, because its successor has accepted
/// newer records.
pub(super) fn replaced_leader_answers_from_memory(world: &mut World) -> Flow {
    let cast = cast(world)?;
    world.ask_to_confirm(cast.leader, cast.partition);
    world.run_for(500)?;
    let answered = world.confirms.answered;
    world.expect(answered == [0, 1], Invariant::V1, || {
        format!("a leader in touch said {answered:?}")
    })?;
    let ids: Vec<_> = world
        .ids()
        .into_iter()
        .filter(|id| *id != cast.leader)
        .collect();
    world.network.isolate(cast.leader, ids);
    new_leader(world, cast.partition, cast.leader)?;
    world.publish_acked(cast.partition, CONVERGE_MS)?;
    world.ask_to_confirm(cast.leader, cast.partition);
    world.run_for(1_000)?;
    world.heal_and_converge()?;
    let answered = world.confirms.answered;
    world.expect(answered == [1, 1], Invariant::V1, || {
        format!("a replaced leader said {answered:?}")
    })
}
