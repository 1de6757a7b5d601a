//! Chooses the transactional ids that expire early, to make room for a new id.
//!
//! An id with an incomplete transaction never expires. The others have no state outside their
//! coordinator that depends on them. A producer whose id has expired cannot write or commit, even
//! if the id is created again, because the id then gets a new random producer id.

use super::entry::Entry;
use super::{IDS_MAX, TENANT_IDS_MAX, TransactionalId};
use crate::Mono;
use crate::control::image::Tenants;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The percentage of a tenant's ids that expire together, so that only few requests scan the ids.
const BATCH_PERCENT: usize = 1;
/// The percentage of a tenant's ids that each [`Usage`] may keep for recently active producers.
/// Otherwise, among ids that were all used, each new id would displace the previous new id before
/// its producer could begin a transaction.
const RESERVE_PERCENT: usize = 10;

type Held<'a> = (&'a TransactionalId, &'a Entry);

/// How many transactions an id has had. Ids expire in this order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Usage {
    Never,
    Once,
    Repeated,
}

impl Usage {
    fn of(entry: &Entry) -> Self {
        match entry.transactions() {
            0 => Self::Never,
            1 => Self::Once,
            _ => Self::Repeated,
        }
    }
}

/// Returns the ids that must expire before the id `new` is added to `entries`. The list is empty if
/// there is room. Returns `None` if no room can be made.
pub(in crate::group) fn displaced_by(
    now: Mono,
    new: &TransactionalId,
    entries: &BTreeMap<TransactionalId, Entry>,
    tenants: Option<&Tenants>,
) -> Option<Vec<TransactionalId>> {
    let tenant_of = |id: &TransactionalId| tenants.and_then(|all| all.of(id.as_str()));
    let prefix_of = |id: &TransactionalId| tenant_of(id).map(|(_, tenant)| tenant.prefix.as_str());

    let own = prefix_of(new).map_or_else(Vec::new, |prefix| with_prefix(entries, prefix));
    if own.len() >= TENANT_IDS_MAX {
        return expendable(now, &own);
    }
    if entries.len() < IDS_MAX {
        return Some(Vec::new());
    }

    // The ids without a tenant count as those of one more tenant.
    let mut by_tenant = BTreeMap::<Option<&str>, Vec<Held<'_>>>::new();
    for (id, entry) in entries {
        let held = by_tenant.entry(prefix_of(id)).or_default();
        held.push((id, entry));
    }

    // Whoever holds the most makes room. If the requester always had to, the tenants that came
    // first could keep all others out.
    let own = by_tenant.remove(&prefix_of(new)).unwrap_or_default();
    let mut holders: Vec<_> = by_tenant.into_values().collect();
    holders.retain(|held| held.len() > own.len());
    holders.sort_by_key(|held| Reverse(held.len()));
    holders.push(own);
    holders.iter().find_map(|held| expendable(now, held))
}

fn with_prefix<'a>(entries: &'a BTreeMap<TransactionalId, Entry>, prefix: &str) -> Vec<Held<'a>> {
    let Ok(first) = TransactionalId::try_from(prefix) else {
        return Vec::new();
    };
    entries
        .range(first..)
        .take_while(|(id, _)| id.as_str().starts_with(prefix))
        .collect()
}

/// Returns the next ids to expire among those of one tenant, or `None` if none may expire.
fn expendable(now: Mono, held: &[Held<'_>]) -> Option<Vec<TransactionalId>> {
    let mut idle = held.to_vec();
    idle.retain(|(_, entry)| !entry.is_incomplete());
    idle.sort_by_key(|(_, entry)| (Usage::of(entry), Reverse(entry.age_at(now))));

    let reserve = held.len() * RESERVE_PERCENT / 100;
    let batch = (held.len() * BATCH_PERCENT).div_ceil(100);
    let mut chosen = Vec::new();
    for class in idle.chunk_by(|a, b| Usage::of(a.1) == Usage::of(b.1)) {
        let excess = class.len().saturating_sub(reserve);
        for (index, &(id, entry)) in class.iter().enumerate() {
            if chosen.len() < batch && (index < excess || entry.is_quiet(now)) {
                chosen.push(id.clone());
            }
        }
    }
    (!chosen.is_empty()).then_some(chosen)
}
