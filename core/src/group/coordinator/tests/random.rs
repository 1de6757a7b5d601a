//! Randomized tests of a consumer group. Members join, send heartbeats, commit, pause and
//! disappear. Replaced coordinators keep running as if they were still the leader, and some appends
//! have unknown outcomes. The group's invariants are checked after every step. The tests also
//! disable each safety rule in turn, and expect a check to fail.

use super::*;
use crate::group::membership::Membership;
use crate::group::records::{Finished, Key};
use crate::rules::Rules;

const PARTITIONS: u32 = 3;
const MEMBERS: usize = 4;

/// A safety rule that a test run disables, to verify that the checks detect the resulting errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Without {
    /// A coordinator responds from memory without confirming that it is the leader.
    Proof,
    /// A coordinator treats an append with an unknown outcome as committed.
    Commit,
    /// A new coordinator does not restart the members' sessions.
    FreshSessions,
    /// Members omit their member epoch from offset commits, so the coordinator cannot use the epoch
    /// to reject a stale commit.
    Epochs,
    /// A coordinator keeps its in-memory state after an append with an unknown outcome.
    Reload,
}

#[derive(Default)]
struct Client {
    epoch: Option<u64>,
    owned: BTreeSet<u32>,
}

struct Life {
    rng: Rng,
    without: Option<Without>,
    now: Mono,
    log: Vec<Record>,
    /// The index of the first record in `log` that has not been trimmed.
    start: usize,
    /// The coordinators, oldest first. The last one is the current leader. The earlier ones have
    /// been replaced, but still act as if they were the leader.
    coordinators: Vec<Groups>,
    clients: Vec<Client>,
    offset: i64,
    /// The newest committed offset of each partition that any client has seen.
    told: BTreeMap<u32, i64>,
}

/// A description of a failed check.
type Broken = String;
type Answer = Result<GroupReply, GroupError>;

impl Life {
    fn new(seed: u64, without: Option<Without>) -> Self {
        let clients = std::iter::repeat_with(Client::default)
            .take(MEMBERS)
            .collect();
        let coordinators = vec![Groups::new()];
        let log = vec![];
        let told = BTreeMap::new();
        Self {
            rng: Rng(seed),
            without,
            now: 0,
            log,
            start: 0,
            coordinators,
            clients,
            offset: 0,
            told,
        }
    }

    fn fresh(&self) -> Groups {
        // Compact the log much more often than in production.
        let mut groups = Groups::with(1_000, Rules::default());
        for (key, value) in &self.log[self.start..] {
            groups.replay(key, value.as_deref(), 0);
        }
        if self.without != Some(Without::FreshSessions) {
            groups.begin(self.now);
        }
        groups
    }

    /// Sends a request, usually to the current coordinator and sometimes to a replaced one.
    fn ask(&mut self, request: GroupRequest) -> Result<Answer, Broken> {
        let last = self.coordinators.len() - 1;
        let replaced = last > 0 && self.rng.chance(20);
        let at = if replaced { last - 1 } else { last };
        let mut actions = self.coordinators[at].step(
            self.now,
            Input::Request {
                ticket: Ticket(1),
                request,
            },
        );
        let mut answer = Err(GroupError::Unavailable);
        while !actions.is_empty() {
            let mut snapshot_at = None;
            let sure = match actions.remove(0) {
                Action::Append { records, snapshot } => {
                    let unknown = replaced || self.rng.chance(10);
                    let some = !replaced && (!unknown || self.rng.chance(50));
                    let all = some && (!unknown || self.rng.chance(50));
                    if some {
                        self.append(records)?;
                    }
                    if all {
                        snapshot_at = (!snapshot.is_empty()).then_some(self.log.len());
                        self.append(snapshot)?;
                    }
                    !unknown || self.without == Some(Without::Commit)
                }
                Action::Trim { to } => {
                    self.start = usize::try_from(to).unwrap();
                    continue;
                }
                Action::Confirm => !replaced || self.without == Some(Without::Proof),
                Action::Reply { result, .. } => {
                    answer = result;
                    continue;
                }
                Action::Peek(_) | Action::WriteDeadLetter(_) | Action::WriteMarkers(_) => {
                    return Err("nobody works".to_owned());
                }
                Action::Expired(_) => return Err("expiry is disabled".to_owned()),
                Action::Reload => {
                    // A reload starts by writing a record to the log (the barrier), and only the
                    // current leader can write. So a replaced coordinator cannot reload, and is
                    // removed.
                    if replaced {
                        self.coordinators.remove(at);
                    } else if self.without != Some(Without::Reload) {
                        self.coordinators[at] = self.fresh();
                    }
                    break;
                }
            };
            let snapshot_at = snapshot_at
                .filter(|_| sure)
                .map(|at| u64::try_from(at).unwrap());
            actions
                .extend(self.coordinators[at].step(self.now, Input::Settled { sure, snapshot_at }));
        }
        Ok(answer)
    }

    /// Appends committed records, and checks that they are consistent with the earlier ones.
    fn append(&mut self, records: Vec<Record>) -> Result<(), Broken> {
        for (key, value) in records {
            match (Key::parse(&key), &value) {
                (Some(Key::Group(_)), Some(value)) => {
                    let membership: Membership = serde_json::from_slice(value).unwrap();
                    let members = membership
                        .topics
                        .values()
                        .flat_map(|sharing| sharing.members.values());
                    let owned: Vec<u32> = members
                        .flat_map(|member| member.assigned.keys().copied())
                        .collect();
                    let once: BTreeSet<u32> = owned.iter().copied().collect();
                    if owned.len() != once.len() {
                        return Err(format!("a partition has two owners: {membership:?}"));
                    }
                }
                (Some(Key::Position(position)), Some(value)) => {
                    let finished: Finished = serde_json::from_slice(value).unwrap();
                    // A member commits only increasing offsets while a partition is assigned to it.
                    // So a lower offset must come from a member that has lost the partition.
                    let before = self.told.get(&position.2).copied().unwrap_or(-1);
                    if finished.offset < before {
                        return Err(format!(
                            "{before} was told, then {} was taken",
                            finished.offset
                        ));
                    }
                }
                _ => {}
            }
            self.log.push((key, value));
        }
        Ok(())
    }

    fn join(&mut self, member: usize, heartbeat: bool) -> Result<(), Broken> {
        let client = &self.clients[member];
        let owned = (!heartbeat).then(|| client.owned.iter().copied().collect());
        let held = client.epoch.map(|member_epoch| Held {
            member_epoch,
            owned,
        });
        let reader = Reader::Group(group());
        let consumer = Some(name(&format!("c{member}")));
        let before = self.told.clone();
        let known = held.is_some();
        let request = GroupRequest::Join(JoinTopic {
            reader,
            consumer,
            topic: TOPIC,
            partitions: PARTITIONS,
            standby: true,
            held,
            anew: !known,
            instance: None,
            session_ms: None,
            profile: None,
            spread: false,
        });
        match self.ask(request)? {
            Ok(GroupReply::Joined(crate::group::Joined {
                member_epoch,
                partitions,
                ..
            })) => {
                for (partition, told) in &partitions {
                    let least = before.get(partition).copied().unwrap_or(-1);
                    if *told < least {
                        return Err(format!("{least} was told in {partition}, then {told}"));
                    }
                    self.told.insert(*partition, *told);
                }
                if !heartbeat || !known {
                    let owned = partitions.into_iter().map(|(no, _)| no).collect();
                    self.clients[member] = Client {
                        epoch: Some(member_epoch),
                        owned,
                    };
                }
            }
            Err(GroupError::Fenced) => self.clients[member] = Client::default(),
            _ => {}
        }
        self.exclusive()
    }

    fn commit(&mut self, member: usize) -> Result<(), Broken> {
        let client = &self.clients[member];
        let Some(partition) = client.owned.first().copied() else {
            return Ok(());
        };
        let member_epoch = client
            .epoch
            .filter(|_| self.without != Some(Without::Epochs));
        self.offset += 1;
        // Occasionally, a long-suspended process with the same name resumes and commits a stale
        // offset.
        let late = self.rng.chance(20);
        let (offset, member_epoch) = if late {
            (self.offset / 2, member_epoch.map(|_| 0))
        } else {
            (self.offset, member_epoch)
        };
        let reader = Reader::Group(group());
        let consumer = Some(name(&format!("c{member}")));
        let commit = GroupRequest::Commit(CommitOffset {
            reader,
            consumer,
            topic: TOPIC,
            partition,
            offset,
            member_epoch,
            again: false,
            needs_join: false,
            instance: None,
            annotation: None,
            transaction: None,
            at_ms: None,
        });
        match self.ask(commit)? {
            Ok(_) => {
                self.told.insert(partition, offset);
            }
            Err(GroupError::Fenced) if !late => self.clients[member] = Client::default(),
            Err(_) => {}
        }
        Ok(())
    }

    /// Checks that the current coordinator would accept commits for each partition from at most one
    /// client.
    fn exclusive(&mut self) -> Result<(), Broken> {
        let leader = self.coordinators.last_mut().unwrap();
        let mut owners: BTreeMap<u32, usize> = BTreeMap::new();
        let Some(membership) = leader.members.groups.get(&group()) else {
            return Ok(());
        };
        for (member, client) in self.clients.iter().enumerate() {
            let Some(epoch) = client.epoch else { continue };
            for partition in &client.owned {
                let own = (&name(&format!("c{member}")), Some(epoch));
                if membership.clone().owns(self.now, own, TOPIC, *partition)
                    && let Some(other) = owners.insert(*partition, member)
                {
                    return Err(format!("{other} and {member} both own {partition}"));
                }
            }
        }
        Ok(())
    }

    fn step(&mut self) -> Result<(), Broken> {
        let member = usize::try_from(self.rng.below(MEMBERS as u64)).unwrap();
        match self.rng.below(20) {
            0..7 => self.join(member, false),
            7..9 => self.join(member, true),
            9..15 => self.commit(member),
            15 => {
                let epoch = std::mem::take(&mut self.clients[member]).epoch;
                let consumer = name(&format!("c{member}"));
                let leave = GroupRequest::Leave {
                    group: group(),
                    consumer,
                    topic: None,
                    member_epoch: epoch,
                };
                self.ask(leave).map(drop)
            }
            16 => {
                self.clients[member] = Client::default();
                Ok(())
            }
            17 => {
                let fresh = self.fresh();
                self.coordinators.push(fresh);
                let lives = self.coordinators.len();
                self.coordinators.drain(..lives - 2);
                self.survivors(member)
            }
            _ => {
                self.now += self.rng.below(GROUP_SESSION_MS / 3);
                Ok(())
            }
        }
    }

    /// Checks that no member is removed from the group by a coordinator failover.
    fn survivors(&mut self, member: usize) -> Result<(), Broken> {
        let leader = self.coordinators.last_mut().unwrap();
        let count = |groups: &Groups| {
            let members = groups
                .members
                .groups
                .get(&group())
                .and_then(|membership| membership.topics.get(&TOPIC));
            members.map_or(0, |sharing| sharing.members.len())
        };
        let before = count(leader);
        let mut epochs = leader.members.epochs;
        if let Some(membership) = leader.members.groups.get_mut(&group()) {
            membership.expire(self.now, &mut epochs);
        }
        let after = count(leader);
        if before == after {
            Ok(())
        } else {
            Err(format!(
                "{} of {before} members were dropped, asked by {member}",
                before - after
            ))
        }
    }
}

/// Runs one random sequence of events. Returns the offset at which the coordinator's log starts
/// afterwards, which is above 0 if the log was compacted.
fn live(seed: u64, without: Option<Without>) -> Result<usize, Broken> {
    let mut life = Life::new(seed, without);
    (0..300).try_for_each(|_| life.step())?;
    Ok(life.start)
}

#[test]
fn groups_keep_their_promises_through_random_lives() {
    let mut cut = 0;
    for seed in 0..400 {
        match live(seed, None) {
            Ok(start) => cut += usize::from(start > 0),
            Err(broken) => panic!("seed {seed}: {broken}"),
        }
    }
    assert!(cut > 100, "{cut} logs were cut");
}

#[test]
fn every_rule_is_missed_when_it_is_switched_off() {
    for without in [
        Without::Proof,
        Without::Commit,
        Without::FreshSessions,
        Without::Epochs,
        Without::Reload,
    ] {
        assert!(
            (0..400).any(|seed| live(seed, Some(without)).is_err()),
            "nobody misses {without:?}"
        );
    }
}
