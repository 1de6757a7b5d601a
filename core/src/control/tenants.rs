//! Changes to tenants, and enforcement of their quotas on partitions and replicas.

use super::Refusal;
use super::change::{Change, conflict, invalid};
use super::image::{Image, Op};
use crate::access::{quoted, source_topic, subjects_fault};
use crate::feature::Feature;
use crate::ids::TopicId;
use crate::limits::REPLICATION_FACTOR_MAX;
use crate::wire::tenants::{Members, Quotas, Tenant};
use std::ops::RangeInclusive;
use uuid::Uuid;

/// The maximum number of tenants in a cluster.
const TENANTS_MAX: usize = 1_000;
/// The maximum size of all tenants as JSON, in bytes. The size is limited because every broker
/// writes all tenants to disk with each metadata change.
const TENANTS_BYTES_MAX: usize = 2 << 20;
/// The maximum length of a tenant's name, which is the same as for a Kubernetes namespace.
const NAME_BYTES_MAX: usize = 63;
/// The maximum length of a tenant's topic name prefix, in bytes. It leaves about half of the
/// maximum topic name length for the rest of the name.
const PREFIX_BYTES_MAX: usize = 128;
/// The maximum length of a tenant's `owner` field, in bytes.
const OWNER_BYTES_MAX: usize = 512;

/// Returns the operation that creates, replaces or deletes a tenant.
pub(super) fn set(image: &Image, name: &str, tenant: Option<&Tenant>) -> Result<Change, Refusal> {
    let mut tenant = tenant.cloned();
    if let Some(tenant) = tenant.as_mut().filter(|tenant| tenant.prefix.is_empty()) {
        tenant.prefix = Tenant::default_prefix(name);
    }
    let mut change = Change {
        topic: TopicId(Uuid::nil()),
        ops: vec![],
    };
    if image.tenants.get(name) == tenant.as_ref() {
        return Ok(change);
    }
    if let Some(tenant) = &tenant {
        if let Some(fault) = fault(name, tenant) {
            return Err(invalid(fault));
        }
        check_level(image, tenant)?;
        check_prefix(image, name, &tenant.prefix)?;
        check_room(image, name, tenant)?;
    }
    change.ops.push(Op::SetTenant {
        name: name.to_owned(),
        tenant: tenant.map(Box::new),
    });
    Ok(change)
}

/// Returns the feature that a cluster needs in order to store `tenant`.
pub fn tenant_feature(tenant: &Tenant) -> Feature {
    let extended = [
        tenant.quotas.groups,
        tenant.quotas.replication_factor_min,
        tenant.quotas.replication_factor_max,
        tenant.quotas.pool_percent,
    ];
    if extended.iter().any(Option::is_some) {
        Feature::ExtendedQuotas
    } else {
        Feature::Tenants
    }
}

fn check_level(image: &Image, tenant: &Tenant) -> Result<(), Refusal> {
    if image.has(tenant_feature(tenant)) {
        return Ok(());
    }
    let what = if image.has(Feature::Tenants) {
        "quotas on groups, pools and replication factors cannot be set"
    } else {
        "tenants cannot be created"
    };
    let detail = format!("{what} yet: upgrade all brokers, then wait about ten minutes");
    Err(Refusal::NotYet { detail })
}

/// Validates a tenant on its own, without regard to other tenants or topics. Returns an error
/// message if it is invalid.
fn fault(name: &str, tenant: &Tenant) -> Option<String> {
    // Require a letter or digit as the first character. This excludes the names of internal topics,
    // which start with `__`. It also excludes `.` and `..`, which have a special meaning in a URL
    // path.
    let is_plain = |text: &str, bytes_max| {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
        text.starts_with(|first: char| first.is_ascii_alphanumeric())
            && text.len() <= bytes_max
            && text.bytes().all(is_allowed)
    };
    for (what, text, bytes_max) in [
        ("name", name, NAME_BYTES_MAX),
        ("prefix", &tenant.prefix, PREFIX_BYTES_MAX),
    ] {
        if !is_plain(text, bytes_max) {
            return Some(format!(
                "{:?} is not a valid tenant {what}: use at most {bytes_max} letters, digits, '.', '_' and '-', \
                 and start with a letter or a digit",
                quoted(text)
            ));
        }
    }
    if tenant
        .owner
        .as_ref()
        .is_some_and(|owner| owner.len() > OWNER_BYTES_MAX)
    {
        return Some(format!("owner can have at most {OWNER_BYTES_MAX} bytes"));
    }
    let Quotas {
        publish_bytes_per_second,
        read_bytes_per_second,
        connections,
        pool_percent,
        ..
    } = tenant.quotas;
    let waited_for = [
        ("publish_bytes_per_second", publish_bytes_per_second),
        ("read_bytes_per_second", read_bytes_per_second),
        ("connections", connections),
    ];
    if let Some((quota, _)) = waited_for.iter().find(|(_, limit)| *limit == Some(0)) {
        return Some(format!(
            "the quota {quota} must be at least 1, or clients would retry for ever"
        ));
    }

    let (lowest, highest) = replication_factors(&tenant.quotas).into_inner();
    if lowest == 0 || lowest > highest || highest > REPLICATION_FACTOR_MAX {
        return Some(format!(
            "replication_factor_min and replication_factor_max must be between 1 and \
             {REPLICATION_FACTOR_MAX}, and the minimum must not exceed the maximum"
        ));
    }

    if pool_percent.is_some_and(|percent| !(1..=99).contains(&percent)) {
        return Some("pool_percent must be between 1 and 99; omit it for no limit".to_owned());
    }

    let Members {
        service_accounts,
        tokens,
        users,
        user_groups,
        ..
    } = &tenant.members;
    subjects_fault(service_accounts, tokens, users, user_groups)
}

/// Validates a tenant's new prefix. Rejects a prefix that overlaps another tenant's prefix, because
/// a topic could then belong to two tenants. Also rejects a prefix that no longer covers one of the
/// tenant's topics, because that topic would escape the tenant's quotas.
fn check_prefix(image: &Image, name: &str, prefix: &str) -> Result<(), Refusal> {
    let mut others = image.tenants.iter().filter(|(other, _)| *other != name);
    let overlaps = |other: &str| other.starts_with(prefix) || prefix.starts_with(other);
    if let Some((other, tenant)) = others.find(|(_, tenant)| overlaps(&tenant.prefix)) {
        return Err(conflict(format!(
            "the prefix {prefix:?} overlaps the prefix {:?} of tenant {other}: neither may start with the other",
            tenant.prefix
        )));
    }
    let mut topics = image
        .tenants
        .get(name)
        .into_iter()
        .flat_map(|before| image.tenant_topics(before));
    match topics.find(|(_, topic)| !source_topic(topic.name.as_str()).starts_with(prefix)) {
        Some((_, topic)) => Err(conflict(format!(
            "the prefix of tenant {name} cannot become {prefix:?}, which does not cover its topic {}: keep the \
             prefix, or delete the topic first",
            topic.name
        ))),
        None => Ok(()),
    }
}

fn check_room(image: &Image, name: &str, tenant: &Tenant) -> Result<(), Refusal> {
    let others = image
        .tenants
        .iter()
        .filter(|(other, _)| *other != name)
        .map(|(_, tenant)| tenant);
    let all: Vec<_> = others.chain([tenant]).collect();
    if all.len() > TENANTS_MAX {
        return Err(conflict(format!(
            "the limit of {TENANTS_MAX} tenants is reached"
        )));
    }
    let bytes = serde_json::to_vec(&all).expect("plain data").len();
    if bytes > TENANTS_BYTES_MAX {
        return Err(conflict(format!(
            "all tenants together would take {bytes} bytes; the limit is {TENANTS_BYTES_MAX}: list fewer members, \
             for example by naming groups instead of users"
        )));
    }
    Ok(())
}

/// Checks whether `added` more partitions of `topic` fit within the partition quota of the topic's
/// tenant.
///
/// # Errors
/// Returns [`Refusal::QuotaExceeded`] if the tenant would exceed its quota.
pub fn check_partition_quota(image: &Image, topic: &str, added: u32) -> Result<(), Refusal> {
    let Some((name, tenant)) = image.tenant_of(topic) else {
        return Ok(());
    };
    let Some(quota) = tenant.quotas.partitions else {
        return Ok(());
    };
    let used = image.tenant_partitions(tenant);
    if used + u64::from(added) <= quota {
        return Ok(());
    }
    let detail = format!(
        "tenant {name} would exceed its quota `partitions`: it uses {used} of {quota}, and topic {topic} needs \
         {added} more; delete a topic, or ask an administrator to raise the quota"
    );
    Err(Refusal::QuotaExceeded { detail })
}

/// Checks whether the tenant of `topic` allows its partitions to have `factor` replicas.
///
/// # Errors
/// Returns [`Refusal::QuotaExceeded`] if `factor` is outside the tenant's bounds.
pub fn check_replication_factor(image: &Image, topic: &str, factor: u32) -> Result<(), Refusal> {
    let Some((name, tenant)) = image.tenant_of(topic) else {
        return Ok(());
    };
    let factor = u64::from(factor);
    let quotas = &tenant.quotas;
    let (quota, bound) = match (quotas.replication_factor_min, quotas.replication_factor_max) {
        (Some(lowest), _) if factor < lowest => ("replication_factor_min", lowest),
        (_, Some(highest)) if factor > highest => ("replication_factor_max", highest),
        _ => return Ok(()),
    };

    let detail = format!(
        "topic {topic} cannot have a replication factor of {factor}, because the quota `{quota}` of \
         tenant {name} is {bound}; use {bound}, or ask an administrator to change the quota"
    );
    Err(Refusal::QuotaExceeded { detail })
}

/// Returns the replication factor closest to `factor` that the tenant of `topic` allows.
pub fn bounded_replication_factor(image: &Image, topic: &str, factor: u32) -> u32 {
    image.tenant_of(topic).map_or(factor, |(_, tenant)| {
        let (lowest, highest) = replication_factors(&tenant.quotas).into_inner();
        factor.max(lowest).min(highest)
    })
}

/// Returns the replication factors that `quotas` allow.
fn replication_factors(quotas: &Quotas) -> RangeInclusive<u32> {
    let narrow = |bound: u64| u32::try_from(bound).unwrap_or(u32::MAX);
    let lowest = quotas.replication_factor_min.map_or(1, narrow);
    let highest = quotas
        .replication_factor_max
        .map_or(REPLICATION_FACTOR_MAX, narrow);
    lowest..=highest
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::control::fixture::{self, done};
    use crate::control::{Command, policy};
    use crate::ids::TopicName;
    use crate::wire::admin::TopicPatch;
    use proptest::prelude::*;

    fn cluster() -> Image {
        Image {
            feature_level: Feature::Tenants.level(),
            ..fixture::image(1)
        }
    }

    fn tenant(prefix: &str, partitions: Option<u64>) -> Tenant {
        let mut tenant = Tenant::default();
        tenant.prefix = prefix.to_owned();
        tenant.quotas = {
            let mut quotas = Quotas::default();
            quotas.partitions = partitions;
            quotas
        };
        tenant
    }

    fn with(image: &Image, name: &str, tenant: &Tenant) -> Result<Image, Refusal> {
        Ok(done(image, &set(image, name, Some(tenant))?.ops))
    }

    /// Creates a topic, or adds partitions to it.
    fn sized(image: &Image, name: &str, partitions: u32) -> Result<Image, Refusal> {
        let name = TopicName::try_from(name).unwrap();
        let settings = TopicPatch::default().with_partitions(Some(partitions));
        let command = if image.topic_by_name(&name).is_some() {
            Command::AlterTopic {
                name,
                change: settings,
                owner_uid: None,
                take_ownership: false,
                now_ms: 0,
            }
        } else {
            let id = TopicId(Uuid::from_u128(
                1_000 + u128::try_from(image.topics.len()).unwrap(),
            ));
            Command::CreateTopic {
                name,
                id,
                settings,
                leader: None,
                take_ownership: false,
            }
        };
        Ok(done(image, &policy::command(image, &command)?.ops))
    }

    #[test]
    fn a_tenant_is_stored_with_its_default_prefix_once_all_brokers_know_tenants() {
        let plain = Tenant::default();
        assert!(matches!(
            with(&fixture::image(1), "a", &plain),
            Err(Refusal::NotYet { .. })
        ));
        let image = sized(&with(&cluster(), "a", &plain).unwrap(), "a.orders", 1).unwrap();
        assert_eq!(image.tenants["a"].prefix, "a.");
        assert_eq!(set(&image, "a", Some(&plain)).unwrap().ops, vec![]);
        let read = Image::from_json(&image.frame_to_json().unwrap()).unwrap();
        assert_eq!(read.tenant_of("a.orders").unwrap().0, "a");
        let gone = done(&image, &set(&image, "a", None).unwrap().ops);
        assert!(gone.tenant_of("a.orders").is_none() && gone.topics == image.topics);
    }

    #[test]
    fn invalid_tenants_are_refused_with_the_field_at_fault() {
        let refusal = |name: &str, tenant: Tenant| match with(&cluster(), name, &tenant) {
            Err(Refusal::Invalid { detail }) => detail,
            other => panic!("{name} {tenant:?}: {other:?}"),
        };
        for name in ["", "..", "a/b", "a#b", "_a", &"a".repeat(64)] {
            assert!(refusal(name, tenant("p.", None)).contains("tenant name"));
        }
        for prefix in ["_", "__groups", ".", "a*", "a b", &"a".repeat(129)] {
            assert!(refusal("a", tenant(prefix, None)).contains("tenant prefix"));
        }
        let mut quotas = Quotas::default();
        quotas.connections = Some(0);
        assert!(
            refusal("a", {
                let mut tenant = Tenant::default();
                tenant.quotas = quotas;
                tenant
            })
            .contains("connections")
        );
        let mut members = Members::default();
        members.service_accounts = vec!["worker".to_owned()];
        assert!(
            refusal("a", {
                let mut tenant = Tenant::default();
                tenant.members = members;
                tenant
            })
            .contains("namespace/name")
        );
        assert!(
            refusal("a", {
                let mut tenant = Tenant::default();
                tenant.owner = Some("x".repeat(513));
                tenant
            })
            .contains("owner")
        );
    }

    #[test]
    fn bounds_on_the_replication_factor_are_validated_and_wait_for_all_brokers() {
        let bounded = |lowest, highest| {
            let mut tenant = Tenant::default();
            tenant.quotas.replication_factor_min = Some(lowest);
            tenant.quotas.replication_factor_max = Some(highest);
            with(&cluster(), "a", &tenant)
        };

        assert!(matches!(bounded(2, 3), Err(Refusal::NotYet { .. })));
        for (lowest, highest) in [(0, 3), (3, 2), (1, 10), (1, u64::MAX)] {
            let refusal = bounded(lowest, highest);
            assert!(matches!(refusal, Err(Refusal::Invalid { .. })));
        }
    }

    #[test]
    fn a_minimum_factor_above_the_number_of_brokers_is_named_as_the_cause() {
        let image = Image {
            feature_level: Feature::ExtendedQuotas.level(),
            ..fixture::image(3)
        };
        let mut bounded = Tenant::default();
        bounded.quotas.replication_factor_min = Some(5);
        let image = with(&image, "a", &bounded).unwrap();

        let refusal = sized(&image, "a.orders", 1).unwrap_err().to_string();

        assert!(
            refusal.contains("`replication_factor_min`") && refusal.contains("the cluster has 3"),
            "{refusal}"
        );
    }

    #[test]
    fn the_share_of_pools_is_validated_and_waits_for_all_brokers() {
        let limited = |percent| {
            let mut tenant = Tenant::default();
            tenant.quotas.pool_percent = Some(percent);
            with(&cluster(), "a", &tenant)
        };

        for percent in [1, 99] {
            assert!(matches!(limited(percent), Err(Refusal::NotYet { .. })));
        }
        for percent in [0, 100, u64::MAX] {
            assert!(matches!(limited(percent), Err(Refusal::Invalid { .. })));
        }
    }

    #[test]
    fn a_prefix_changes_only_if_it_still_covers_all_topics() {
        let image = sized(
            &with(&cluster(), "a", &tenant("a.", None)).unwrap(),
            "a.orders",
            1,
        )
        .unwrap();
        assert!(
            with(&image, "a", &tenant("b.", None))
                .unwrap_err()
                .to_string()
                .contains("a.orders")
        );
        let narrowed = with(&image, "a", &tenant("a.o", None)).unwrap();
        assert!(narrowed.tenant_of("a.orders").is_some() && narrowed.tenant_of("a.b").is_none());
    }

    #[test]
    fn tenants_are_bounded_in_number_and_in_size() {
        let full_at = |tenant: &Tenant| {
            let mut image = cluster();
            for count in 0.. {
                let name = format!("t{count}");
                match set(&image, &name, Some(tenant)) {
                    Ok(change) => image.assign(&change.ops[0]).unwrap(),
                    Err(refusal) => return (count, refusal.to_string()),
                }
            }
            unreachable!()
        };
        assert_eq!(
            full_at(&Tenant::default()),
            (
                TENANTS_MAX,
                "the limit of 1000 tenants is reached".to_owned()
            )
        );
        let service_accounts = vec![format!("n/{}", "x".repeat(290)); 200];
        let mut members = Members::default();
        members.service_accounts = service_accounts;
        assert!(
            full_at(&{
                let mut tenant = Tenant::default();
                tenant.members = members;
                tenant
            })
            .1
            .contains("fewer members")
        );
    }

    #[test]
    fn dead_letters_count_against_the_tenant_of_their_topic() {
        let image = with(&cluster(), "a", &tenant("a.", Some(2))).unwrap();
        let image = sized(&sized(&image, "a.dead", 5).unwrap(), "a.x", 2).unwrap();
        assert!(
            image.tenant_of("a.dead").is_none(),
            "it holds the dead letters of the topic a"
        );
        let refusal = sized(&image, "a.x.dead", 2).unwrap_err().to_string();
        assert!(
            refusal.starts_with("tenant a would exceed its quota `partitions`: it uses 2 of 2"),
            "{refusal}"
        );
        let over = with(&image, "a", &tenant("a.", Some(1))).unwrap();
        assert!(
            sized(&over, "a.x", 2).is_ok(),
            "a change that adds nothing is accepted"
        );
    }

    proptest! {
        #[test]
        fn a_name_has_at_most_one_tenant_and_the_index_finds_it(
            changes in prop::collection::vec(("[xyz]", prop::option::of("[ab][ab.]{0,2}")), 0..12),
            name in "[ab.]{0,4}",
        ) {
            let mut image = cluster();
            for (name, prefix) in changes {
                if let Ok(change) = set(&image, &name, prefix.map(|prefix| tenant(&prefix, None)).as_ref()) {
                    image = done(&image, &change.ops);
                }
            }
            let owners = image.tenants.iter().filter(|(_, tenant)| name.starts_with(&tenant.prefix));
            let owners: Vec<_> = owners.map(|(name, tenant)| (name.as_str(), tenant)).collect();
            prop_assert_eq!(owners, Vec::from_iter(image.tenant_of(&name)));
        }

        #[test]
        fn partitions_are_refused_exactly_when_they_exceed_the_quota(
            quota in 0u64..12,
            requests in prop::collection::vec(("(a|a\\.|b\\.)[xyz]", 1u32..4), 0..12),
        ) {
            let mut image = with(&cluster(), "a", &tenant("a.", Some(quota))).unwrap();
            let mut used = 0;
            for (name, added) in requests {
                let topic = image.topic_by_name(&TopicName::try_from(name.as_str()).unwrap());
                let present = topic.map_or(0, |(_, topic)| u32::try_from(topic.partitions.len()).unwrap());
                let counted = if name.starts_with("a.") { u64::from(added) } else { 0 };
                let result = sized(&image, &name, present + added);
                prop_assert_eq!(matches!(result, Err(Refusal::QuotaExceeded { .. })), used + counted > quota);
                if let Ok(next) = result {
                    image = next;
                    used += counted;
                }
                prop_assert_eq!(image.tenant_partitions(&image.tenants["a"]), used);
            }
        }
    }
}
