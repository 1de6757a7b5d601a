//! Identifies the Pubsub cluster that a StatefulSet runs. The operator needs this identity because
//! the brokers' Service might also route to brokers that have formed a second cluster by mistake.
//! That second cluster knows nothing about the brokers that hold the records.

use std::collections::{BTreeMap, BTreeSet};

/// Keys of the status ConfigMap.
const ID: &str = "clusterId";
const CLAIMS: &str = "clusterClaims";

/// The id of a Pubsub cluster, and the persistent volume claims that its brokers were using.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Identity {
    pub(super) id: String,
    /// The UIDs of the persistent volume claims of the cluster's brokers.
    pub(super) claims: BTreeSet<String>,
}

impl Identity {
    /// Parses the cluster identity from the entries of the operator's status ConfigMap. Returns
    /// `None` if no cluster id is recorded there.
    pub(super) fn read(status: &BTreeMap<String, String>) -> Option<Self> {
        let id = status.get(ID).filter(|id| !id.is_empty())?.clone();
        let claims = status
            .get(CLAIMS)
            .into_iter()
            .flat_map(|claims| claims.split_whitespace());
        Some(Self {
            id,
            claims: claims.map(str::to_owned).collect(),
        })
    }

    /// Returns the ConfigMap entries that record this identity.
    pub(super) fn entries(&self) -> BTreeMap<&'static str, String> {
        let claims: Vec<&str> = self.claims.iter().map(String::as_str).collect();
        BTreeMap::from([(ID, self.id.clone()), (CLAIMS, claims.join(" "))])
    }
}

/// Checks that the cluster id `responding` is the id of `recorded`, the cluster that the
/// StatefulSet is known to run. A different id is accepted only if all persistent volume claims of
/// `recorded` have been deleted.
///
/// `claims` maps the UIDs of the existing claims to their names.
pub(super) fn check(
    recorded: Option<&Identity>,
    responding: &str,
    claims: &BTreeMap<String, String>,
) -> Result<(), String> {
    let Some(recorded) = recorded.filter(|recorded| recorded.id != responding) else {
        return Ok(());
    };
    let mut left: Vec<&str> = recorded
        .claims
        .iter()
        .filter_map(|uid| claims.get(uid))
        .map(String::as_str)
        .collect();
    if left.is_empty() {
        return Ok(());
    }

    left.sort_unstable();
    Err(format!(
        "a broker of cluster {responding} responded, but this release runs cluster {}, so no broker is removed. Claims of the \
         release's cluster: {}",
        recorded.id,
        left.join(", ")
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn claims(uids: &[&str]) -> BTreeMap<String, String> {
        uids.iter()
            .map(|uid| ((*uid).to_owned(), format!("data-{uid}")))
            .collect()
    }

    #[test]
    fn another_cluster_is_accepted_only_once_all_recorded_claims_are_gone() {
        let recorded = Identity {
            id: "old".to_owned(),
            claims: claims(&["a", "b"]).into_keys().collect(),
        };

        assert_eq!(check(None, "new", &claims(&["a"])), Ok(()));
        assert_eq!(check(Some(&recorded), "old", &claims(&["a", "b"])), Ok(()));
        assert_eq!(check(Some(&recorded), "new", &claims(&["c", "d"])), Ok(()));
        let refused = check(Some(&recorded), "new", &claims(&["c", "b"]));
        assert!(refused.is_err_and(|message| message.ends_with(": data-b")));
    }
}
