//! Exchanges of replicas between two brokers. An exchange keeps the replica counts even, and evens
//! out the leaderships or the bytes.

use super::layout::{Layout, Role};
use std::cmp::Reverse;
use std::collections::BTreeSet;

/// A size difference between two brokers of up to this many bytes is not worth any copying.
const BYTES_IGNORED: u64 = 64 << 20;
/// The size of the smallest replica that is moved to even out bytes.
const BYTES_EXCHANGED_MIN: u64 = 1 << 20;
/// The maximum number of broker pairs that one plan searches for exchanges. Each search visits
/// every partition.
const SEARCHES_MAX: usize = 1_000;

/// Moves leaderships to a broker that has too few, by moving the leaders' replicas to it. This is
/// needed if the broker already leads every partition that it can, which happens when topics have
/// different replication factors. Returns whether anything changed.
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

/// Returns the parts whose replica can shift from the broker `pair.0` to the broker `pair.1`. If
/// `leads` is true, returns only parts that `pair.0` leads. Otherwise, returns only parts that it
/// does not lead.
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

/// Exchanges large replicas for small ones until every broker is within a tenth of the mean size,
/// or no exchange helps.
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

/// Exchanges replicas between a heavy and a light broker, largest first. Returns whether any were
/// exchanged.
fn exchange(layout: &mut Layout, (from, to): (usize, usize), mean: u64) -> bool {
    let before = layout.bytes[from];
    let small: BTreeSet<_> = offers(layout, (to, from)).into_iter().collect();
    let mut large = offers(layout, (from, to));
    large.sort_by_key(|(_, bytes, _)| Reverse(*bytes));
    for (class, bytes, part) in large {
        let Some(gap) = gap(layout, (from, to), mean) else {
            break;
        };
        // An exchange must gain enough to justify the copying, and must not just reverse the
        // difference.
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

/// A replica that can shift, as its class, size and part index. The class is the replica's topic,
/// or `None` if shifting the replica alone does not make its topic less even. Exchanging two
/// replicas of the same class therefore makes no topic less even.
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
