//! Exchanges of replicas between two brokers. An exchange does not change how many replicas either
//! broker holds. It is used to balance the brokers' leaderships or bytes.

use super::layout::{Layout, Role};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// The largest difference between two brokers' stored bytes that is ignored when balancing.
const BYTES_IGNORED: u64 = 64 << 20;
/// Replicas smaller than this many bytes are not moved off a broker to reduce its stored bytes.
const BYTES_EXCHANGED_MIN: u64 = 1 << 20;
/// The maximum number of broker pairs that one rebalance plan searches for replicas to exchange.
/// Each search visits every partition.
const SEARCHES_MAX: usize = 1_000;

/// Gives more leaderships to a broker that has too few, by moving leader replicas to it. Returns
/// whether anything changed.
///
/// Changing leaders is not always enough, because a broker can lead only the partitions for which
/// it has a replica. It may have too few of those when topics have different replication factors.
pub(super) fn for_leaders(layout: &mut Layout) -> bool {
    let leads = |layout: &Layout, broker| layout.total(Role::Leader, broker);
    let mut brokers: Vec<_> = (0..layout.brokers()).collect();
    brokers.sort_by_key(|broker| leads(layout, *broker));
    let mean = layout.parts.len() / brokers.len().max(1);
    for (from, to) in brokers
        .iter()
        .rev()
        .flat_map(|from| brokers.iter().map(move |to| (*from, *to)))
    {
        let most = leads(layout, from);
        let least = leads(layout, to);
        if most < least + 2 {
            continue;
        }
        let mut led = movable(layout, (from, to), true);
        let mut followed = if led.is_empty() {
            Vec::new()
        } else {
            movable(layout, (to, from), false)
        };
        for _ in 0..most
            .saturating_sub(mean + 1)
            .min(mean.saturating_sub(least))
            .max(1)
        {
            let is_exchange = layout.total(Role::Replica, from) <= layout.total(Role::Replica, to);
            if led.is_empty() || (is_exchange && followed.is_empty()) {
                break;
            }
            shift_one(layout, &mut led, (from, to));
            if is_exchange {
                shift_one(layout, &mut followed, (to, from));
            }
        }
        if leads(layout, from) < most {
            return true;
        }
    }
    false
}

/// Returns the partitions whose replica can move from the broker `pair.0` to the broker `pair.1`.
/// If `leads` is true, returns only partitions that `pair.0` leads. Otherwise, returns only
/// partitions that `pair.0` does not lead.
fn movable(layout: &Layout, pair: (usize, usize), leads: bool) -> Vec<usize> {
    let fits = |part: &usize| {
        (layout.parts[*part].now.leader == Some(pair.0)) == leads
            && layout.allows(Role::Replica, *part, pair)
    };
    (0..layout.parts.len()).filter(fits).collect()
}

fn shift_one(layout: &mut Layout, parts: &mut Vec<usize>, pair: (usize, usize)) {
    let cost = |at: &usize| {
        (
            layout.harm(Role::Replica, parts[*at], pair),
            layout.parts[parts[*at]].bytes,
        )
    };
    if let Some(at) = (0..parts.len()).min_by_key(cost) {
        layout.shift(Role::Replica, parts.swap_remove(at), pair);
    }
}

/// Balances the bytes per broker by exchanging large replicas for small ones. Stops when every
/// broker's total is within 10% of the mean, or when no exchange reduces the imbalance.
pub(super) fn for_bytes(layout: &mut Layout) {
    let brokers = layout.brokers();
    let mean = layout.bytes.iter().sum::<u64>() / u64::try_from(brokers.max(1)).unwrap_or(u64::MAX);
    let mut exhausted = BTreeSet::new();
    for _ in 0..SEARCHES_MAX {
        let pairs = (0..brokers).flat_map(|from| (0..brokers).map(move |to| (from, to)));
        let uneven = pairs.filter(|pair| !exhausted.contains(pair));
        let Some((_, (from, to))) = uneven
            .filter_map(|pair| Some((gap(layout, pair, mean)?, pair)))
            .max()
        else {
            return;
        };
        if exchange(layout, (from, to), mean) {
            exhausted.retain(|(one, other)| {
                [one, other]
                    .iter()
                    .all(|broker| ![from, to].contains(broker))
            });
        } else {
            exhausted.insert((from, to));
        }
    }
}

/// Returns how many more bytes `from` holds than `to`, or `None` if the difference is too small to
/// justify an exchange.
fn gap(layout: &Layout, (from, to): (usize, usize), mean: u64) -> Option<u64> {
    let heavy = layout.bytes[from];
    let light = layout.bytes[to];
    let is_outside = heavy > mean + mean / 10 || light < mean - mean / 10;
    heavy
        .checked_sub(light)
        .filter(|gap| is_outside && *gap > BYTES_IGNORED.max(mean / 10))
}

/// Exchanges large replicas on the broker `from`, which holds more bytes, for smaller replicas on
/// the broker `to`. The largest replicas are tried first. Returns whether any were exchanged.
fn exchange(layout: &mut Layout, (from, to): (usize, usize), mean: u64) -> bool {
    let before = layout.bytes[from];
    let small: BTreeSet<_> = offers(layout, (to, from)).into_iter().collect();
    let mut large = offers(layout, (from, to));
    large.sort_by_key(|(_, bytes, _)| Reverse(*bytes));
    for (class, bytes, part) in large {
        let Some(gap) = gap(layout, (from, to), mean) else {
            break;
        };
        // Compute the size range for the replica that `from` receives in exchange. Above `most`,
        // the exchange would gain too little to justify the copying. Below `least`, it would only
        // reverse the imbalance between the two brokers.
        let least = bytes.saturating_sub(gap - gap / 4);
        let most = bytes - bytes / 4;
        if bytes < BYTES_EXCHANGED_MIN
            || least > most
            || !is_offered(layout, class, part, (from, to))
        {
            continue;
        }
        let ideal = bytes.saturating_sub(gap / 2).clamp(least, most);
        let is_left = |offer: &&Offer| is_offered(layout, class, offer.2, (to, from));
        let below = small
            .range((class, least, 0)..=(class, ideal, usize::MAX))
            .rev()
            .find(is_left);
        let above = small
            .range((class, ideal, 0)..=(class, most, usize::MAX))
            .find(is_left);
        if let Some((.., partner)) = below
            .into_iter()
            .chain(above)
            .min_by_key(|offer| offer.1.abs_diff(ideal))
        {
            layout.shift(Role::Replica, part, (from, to));
            layout.shift(Role::Replica, *partner, (to, from));
        }
    }
    layout.bytes[from] < before
}

/// A replica that two brokers could exchange: its class, its size in bytes, and its partition's
/// index.
///
/// Only replicas of the same class are exchanged, so that no topic becomes less balanced. Each
/// replica is listed with its topic as its class. If moving the replica would not unbalance its
/// topic, it is listed a second time, with the class `None`.
type Offer = (Option<usize>, u64, usize);

fn offers(layout: &Layout, pair: (usize, usize)) -> Vec<Offer> {
    let parts = layout.parts.iter().enumerate();
    let all = parts
        .flat_map(|(index, part)| [None, Some(part.topic)].map(|class| (class, part.bytes, index)));
    all.filter(|(class, _, part)| is_offered(layout, *class, *part, pair))
        .collect()
}

fn is_offered(layout: &Layout, class: Option<usize>, part: usize, pair: (usize, usize)) -> bool {
    layout.allows(Role::Replica, part, pair)
        && (class.is_some() || layout.harm(Role::Replica, part, pair) == 0)
}
