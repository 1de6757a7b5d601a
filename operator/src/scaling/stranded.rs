//! Decides whether to replace a *stranded* volume: one that no ready node can mount.

use super::health::Inquiry;
use serde_json::Value;
use std::collections::BTreeSet;

/// The label selector and the field selector of the nodes that match one node affinity term.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodeSelector {
    pub(super) labels: String,
    pub(super) fields: String,
}

/// Returns selectors for all nodes that can mount a PersistentVolume. Returns `None` if the volume
/// is not tied to certain nodes, or in a way that this function does not understand.
pub(super) fn node_selectors(volume: &Value) -> Option<Vec<NodeSelector>> {
    let terms = volume["spec"]["nodeAffinity"]["required"]["nodeSelectorTerms"].as_array()?;
    if terms.is_empty() {
        return None;
    }

    let selector = |term: &Value| {
        Some(NodeSelector {
            labels: joined(&term["matchExpressions"], |key, values| {
                format!("{key} in ({values})")
            })?,
            // Kubernetes allows only one value here.
            fields: joined(&term["matchFields"], |key, value| format!("{key}={value}"))?,
        })
    };
    terms.iter().map(selector).collect()
}

fn joined(requirements: &Value, write: fn(&str, &str) -> String) -> Option<String> {
    let mut parts = Vec::new();
    for requirement in requirements.as_array().into_iter().flatten() {
        if requirement["operator"] != "In" {
            return None;
        }
        let values = requirement["values"].as_array()?.iter();
        let values: Vec<&str> = values.filter_map(Value::as_str).collect();
        parts.push(write(requirement["key"].as_str()?, &values.join(",")));
    }
    Some(parts.join(","))
}

/// Returns the broker whose stranded volume may be replaced now, or why there is none. Returns
/// `Ok(None)` if the brokers have not been asked yet, which is no obstacle to report.
///
/// A broker with a new volume is not ready until it has copied its data. Waiting for every broker
/// that is not stranded therefore replaces one volume at a time.
pub(super) fn choose(
    stranded: &BTreeSet<u32>,
    unready: &BTreeSet<u32>,
    inquiry: &Inquiry,
) -> Result<Option<u32>, String> {
    if matches!(inquiry, Inquiry::NotAsked) {
        return Ok(None);
    }
    if let Some(other) = unready.difference(stranded).next() {
        return Err(format!("broker {other} is not ready"));
    }
    let health = inquiry.health().ok_or("no broker reports a controller")?;

    let mut refusal = String::new();
    for id in stranded {
        match health.needs_volume(*id) {
            Some(need) => refusal = need,
            None => return Ok(Some(*id)),
        }
    }
    Err(refusal)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::scaling::health::{Health, Placement};
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    use serde_json::json;

    #[test]
    fn only_a_volume_that_names_its_nodes_can_be_stranded() {
        let volume = |term: Value| json!({"spec": {"nodeAffinity": {"required": {"nodeSelectorTerms": [term]}}}});
        let on = |operator: &str| json!([{"key": "host", "operator": operator, "values": ["a"]}]);

        let named = volume(json!({"matchExpressions": on("In"), "matchFields": on("In")}));
        let selector = NodeSelector {
            labels: "host in (a)".to_owned(),
            fields: "host=a".to_owned(),
        };
        assert_eq!(node_selectors(&named), Some(vec![selector]));
        let excluded = volume(json!({"matchExpressions": on("NotIn")}));
        assert_eq!(node_selectors(&excluded), None);
        assert_eq!(node_selectors(&json!({"spec": {}})), None);
    }

    #[test]
    fn a_missing_controller_is_reported_only_after_the_brokers_were_asked() {
        let lost = BTreeSet::from([1]);
        assert_eq!(choose(&lost, &lost, &Inquiry::NotAsked), Ok(None));

        let refusal = choose(&lost, &lost, &Inquiry::NoController).unwrap_err();
        assert_eq!(refusal, "no broker reports a controller");
    }

    #[test]
    fn a_volume_is_kept_until_min_isr_other_replicas_are_in_sync() {
        let lost = BTreeSet::from([1]);
        let choose_with = |isr: [u32; 2]| {
            let partition = Placement {
                name: "orders/0".to_owned(),
                replicas: [1, 2, 3].into(),
                isr: isr.into(),
                min_isr: 2,
            };
            let health = Health {
                live: [2, 3].into(),
                voters: [1, 2, 3].into(),
                without_vote: BTreeSet::new(),
                partitions: vec![partition],
            };
            choose(&lost, &lost, &Inquiry::Reported(health))
        };

        assert!(choose_with([1, 2]).is_err());
        assert_eq!(choose_with([2, 3]), Ok(Some(1)));
    }

    fn subset(random: &mut StdRng, of: &BTreeSet<u32>, share: f64) -> BTreeSet<u32> {
        let ids = of.iter().copied();
        ids.filter(|_| random.random_bool(share)).collect()
    }

    #[test]
    fn a_volume_is_replaced_only_alone_and_when_all_its_data_is_in_sync_elsewhere() {
        let all: BTreeSet<u32> = (1..=5).collect();
        let mut replaced = 0;
        for seed in 0..2_000 {
            let mut random = StdRng::seed_from_u64(seed);
            let unready = subset(&mut random, &all, 0.3);
            let stranded = subset(&mut random, &unready, 0.8);
            let live = &all - &subset(&mut random, &unready, 0.9);
            let partitions = (0..3).map(|index| {
                let replicas = subset(&mut random, &all, 0.6);
                Placement {
                    name: format!("orders/{index}"),
                    isr: subset(&mut random, &replicas, 0.9),
                    replicas,
                    min_isr: random.random_range(1..=2),
                }
            });
            let health = Health {
                live,
                voters: (1..=3).collect(),
                without_vote: BTreeSet::new(),
                partitions: partitions.collect(),
            };

            assert!(choose(&stranded, &unready, &Inquiry::NoController).is_err());
            let inquiry = Inquiry::Reported(health.clone());
            let Ok(Some(id)) = choose(&stranded, &unready, &inquiry) else {
                continue;
            };
            replaced += 1;
            assert!(stranded.contains(&id) && stranded == unready, "seed {seed}");
            assert!(!health.live.contains(&id), "seed {seed}");
            assert!((&health.voters & &health.live).len() >= 2, "seed {seed}");
            for partition in &health.partitions {
                let survives = !partition.isr.is_disjoint(&health.live);
                assert!(survives || !partition.replicas.contains(&id), "seed {seed}");
            }
        }
        assert!(replaced > 100, "{replaced}");
    }
}
