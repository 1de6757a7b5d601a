//! Changes to grants and service account keys.

use super::Refusal;
use super::change::{Change, invalid};
use super::image::{Image, Op};
use crate::access::accounts::{ACCOUNT_KEYS_BYTES_MAX, AccountKeys};
use crate::access::{self, GRANTS_MAX, GrantSpec};
use crate::feature::Feature;
use crate::ids::TopicId;
use serde::Deserialize;
use serde_json::Value;
use uuid::Uuid;

fn change(ops: Vec<Op>) -> Change {
    Change {
        topic: TopicId(Uuid::nil()),
        ops,
    }
}

fn check_level(image: &Image, level: u16) -> Result<(), Refusal> {
    if image.feature_level >= level {
        return Ok(());
    }
    let which = if level >= Feature::ClientCertificates.level() {
        "grants with certificates"
    } else if level >= Feature::ScramUsers.level() {
        "grants with scram_users"
    } else if level > Feature::Grants.level() {
        "grants with users, user_groups or monitor"
    } else {
        "grants"
    };
    let detail =
        format!("{which} cannot be created yet: upgrade all brokers, then wait about ten minutes");
    Err(Refusal::NotYet { detail })
}

/// Returns the operation that creates, replaces or deletes a grant.
pub(super) fn set(image: &Image, name: &str, grant: Option<&GrantSpec>) -> Result<Change, Refusal> {
    if image.grants.get(name) == grant {
        return Ok(change(vec![]));
    }
    check_level(
        image,
        grant
            .map_or(Feature::Grants, access::required_feature)
            .level(),
    )?;
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte);
    if name.is_empty() || name.len() > 300 || !name.bytes().all(plain) {
        return Err(invalid(format!(
            "{name:?} is not a valid grant name: use letters, digits, '.', '_' and '-'"
        )));
    }
    if let Some(fault) = grant.and_then(GrantSpec::fault) {
        return Err(invalid(fault));
    }
    if let Some(fault) = grant.and_then(|grant| verifiers_fault(image, name, grant)) {
        return Err(invalid(fault));
    }
    if grant.is_some() && !image.grants.contains_key(name) && image.grants.len() >= GRANTS_MAX {
        return Err(invalid(format!(
            "the limit of {GRANTS_MAX} grants is reached: merge some of them"
        )));
    }
    Ok(change(vec![Op::SetGrant {
        name: name.to_owned(),
        grant: grant.cloned(),
    }]))
}

/// Returns an error message unless every SCRAM user has a verifier, with the same salt as the other
/// users of that name. A login offers only one salt, so a user with another could never log in.
fn verifiers_fault(image: &Image, name: &str, grant: &GrantSpec) -> Option<String> {
    grant.scram_users.iter().find_map(|user| {
        let Some(verifier) = &user.verifier else {
            return Some(format!("SCRAM user {:?} needs a password", user.name));
        };

        let others = image.grants.iter().filter(|(other, _)| *other != name);
        let conflicts = others
            .flat_map(|(_, other)| &other.scram_users)
            .chain(&grant.scram_users)
            .filter(|other| other.name == user.name)
            .filter_map(|other| other.verifier.as_ref())
            .any(|other| other.salt != verifier.salt);
        conflicts.then(|| {
            format!(
                "SCRAM user {:?} already exists with another salt: set the grant with the user's \
                 password instead of a verifier",
                user.name
            )
        })
    })
}

/// Returns the operation that replaces the keys that verify service account tokens.
pub(super) fn set_account_keys(image: &Image, keys: &Value) -> Result<Change, Refusal> {
    if image.account_keys.as_deref() == Some(keys) {
        return Ok(change(vec![]));
    }
    check_level(image, Feature::Grants.level())?;
    if keys.to_string().len() > ACCOUNT_KEYS_BYTES_MAX {
        return Err(invalid(format!(
            "the keys and accounts exceed {ACCOUNT_KEYS_BYTES_MAX} bytes"
        )));
    }
    if !keys["keys"].is_array() {
        return Err(invalid(
            "send the JSON that the Kubernetes API server returns for /openid/v1/jwks: an \
            object with a keys array"
                .to_owned(),
        ));
    }
    AccountKeys::deserialize(keys).map_err(|error| {
        invalid(format!(
            "issuers, audiences or namespaces is not valid: {error}"
        ))
    })?;
    Ok(change(vec![Op::SetAccountKeys { keys: keys.clone() }]))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::access::Permission;
    use crate::access::scram::{ScramKeys, ScramUser, ScramVerifier};
    use crate::control::fixture::{self, done};

    #[test]
    fn a_grant_is_kept_replaced_and_taken_away_once_every_broker_knows_grants() {
        let topics = vec!["a".to_owned()];
        let accounts = vec!["n/a".to_owned()];
        let mut grant = GrantSpec::default();
        grant.topics = topics;
        grant.service_accounts = accounts;
        grant.allow = [Permission::Read].into();
        let mut image = fixture::image(3);
        assert!(matches!(
            set(&image, "one", Some(&grant)),
            Err(Refusal::NotYet { .. })
        ));
        image.feature_level = Feature::Grants.level();
        let made = done(&image, &set(&image, "one", Some(&grant)).unwrap().ops);
        assert_eq!(made.grants.get("one"), Some(&grant));
        assert_eq!(
            set(&made, "one", Some(&grant)).unwrap().ops,
            vec![],
            "it is there"
        );
        assert!(
            set(&made, "two words", Some(&grant)).is_err()
                && set(&made, "b", Some(&GrantSpec::default())).is_err()
        );
        let gone = done(&made, &set(&made, "one", None).unwrap().ops);
        assert!(gone.grants.is_empty() && set(&gone, "one", None).unwrap().ops.is_empty());
    }

    #[test]
    fn a_grant_that_older_brokers_cannot_read_waits_for_its_level() {
        let users = vec!["corp:alice".to_owned()];
        let topics = vec!["a".to_owned()];
        let mut grant = GrantSpec::default();
        grant.users = users;
        grant.topics = topics;
        grant.allow = [Permission::Read].into();
        let at = |feature_level| {
            set(
                &Image {
                    feature_level,
                    ..fixture::image(3)
                },
                "one",
                Some(&grant),
            )
        };
        assert!(matches!(
            at(Feature::ExtendedGrants.level() - 1),
            Err(Refusal::NotYet { .. })
        ));
        assert!(at(Feature::ExtendedGrants.level()).is_ok());
    }

    #[test]
    fn scram_users_wait_for_their_level_and_are_stored_as_verifiers_with_one_salt() {
        let grant = |user: ScramUser| {
            let mut grant = GrantSpec::default();
            grant.scram_users = vec![user];
            grant.topics = vec!["a".to_owned()];
            grant.allow = [Permission::Read].into();
            grant
        };
        let salted = |salt: u8| {
            let sha256 = ScramKeys::new(&[0; 32], &[0; 32]);
            let sha512 = ScramKeys::new(&[0; 64], &[0; 64]);
            let mut user = ScramUser::named("ann");
            user.verifier = Some(ScramVerifier::new(&[salt; 16], sha256, sha512));
            grant(user)
        };
        let mut image = fixture::image(3);

        image.feature_level = Feature::ScramUsers.level() - 1;
        let early = set(&image, "one", Some(&salted(1)));
        assert!(matches!(early, Err(Refusal::NotYet { .. })));

        image.feature_level = Feature::ScramUsers.level();
        let image = done(&image, &set(&image, "one", Some(&salted(1))).unwrap().ops);
        assert!(set(&image, "two", Some(&salted(1))).is_ok());
        assert!(set(&image, "one", Some(&salted(2))).is_ok());
        assert!(set(&image, "two", Some(&salted(2))).is_err());
        assert!(set(&image, "two", Some(&grant(ScramUser::new("bob", "pencil")))).is_err());
    }

    #[test]
    fn account_keys_that_brokers_could_not_use_are_refused() {
        let image = Image {
            feature_level: Feature::Grants.level(),
            ..fixture::image(3)
        };
        let is_valid = |keys| set_account_keys(&image, &keys).is_ok();
        assert!(is_valid(
            serde_json::json!({"keys": [], "issuers": ["a"], "other": 1})
        ));
        assert!(!is_valid(serde_json::json!({"keys": [], "issuers": "a"})));
        assert!(!is_valid(
            serde_json::json!({"keys": [], "namespaces": {"a": {"complete_before_ms": 1}}})
        ));
        assert!(!is_valid(
            serde_json::json!({"keys": ["x".repeat(ACCOUNT_KEYS_BYTES_MAX)]})
        ));
    }
}
