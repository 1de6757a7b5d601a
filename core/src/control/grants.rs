//! Changes of who may do what.

use super::Refusal;
use super::change::{Change, invalid};
use super::image::{Image, Op};
use crate::access::{GRANTS_LEVEL, GRANTS_MAX, Grant};
use crate::ids::TopicId;
use serde_json::Value;
use uuid::Uuid;

/// Bytes of the keys' JSON: a cluster has one or two of some hundred bytes.
const KEYS_BYTES_MAX: usize = 64 << 10;

fn change(ops: Vec<Op>) -> Change {
    Change { topic: TopicId(Uuid::nil()), ops }
}

fn check_level(image: &Image) -> Result<(), Refusal> {
    if image.feature_level >= GRANTS_LEVEL {
        return Ok(());
    }
    let detail = "grants cannot be created yet: upgrade all brokers, then wait about ten minutes".to_owned();
    Err(Refusal::NotYet { detail })
}

/// Returns the operation that replaces a grant, or takes it away.
pub(super) fn set(image: &Image, name: &str, grant: Option<&Grant>) -> Result<Change, Refusal> {
    if image.grants.get(name) == grant {
        return Ok(change(vec![]));
    }
    check_level(image)?;
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-/".contains(&byte);
    if name.is_empty() || name.len() > 300 || !name.bytes().all(plain) {
        return Err(invalid(format!(
            "{name:?} is not a valid grant name: use letters, digits, '.', '_' and '-'"
        )));
    }
    if let Some(fault) = grant.and_then(Grant::fault) {
        return Err(invalid(fault));
    }
    if grant.is_some() && !image.grants.contains_key(name) && image.grants.len() >= GRANTS_MAX {
        return Err(invalid(format!("the limit of {GRANTS_MAX} grants is reached: merge some of them")));
    }
    Ok(change(vec![Op::SetGrant { name: name.to_owned(), grant: grant.cloned() }]))
}

/// Returns the operation that replaces the keys of service accounts' tokens.
pub(super) fn set_account_keys(image: &Image, keys: &Value) -> Result<Change, Refusal> {
    if image.account_keys.as_deref() == Some(keys) {
        return Ok(change(vec![]));
    }
    check_level(image)?;
    if !keys["keys"].is_array() || keys.to_string().len() > KEYS_BYTES_MAX {
        return Err(invalid(
            "send the JSON that the Kubernetes API server returns for /openid/v1/jwks: an \
            object with a keys array"
                .to_owned(),
        ));
    }
    Ok(change(vec![Op::SetAccountKeys { keys: keys.clone() }]))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::access::Action;
    use crate::control::fixture::{self, done};

    #[test]
    fn a_grant_is_kept_replaced_and_taken_away_once_every_broker_knows_grants() {
        let topics = vec!["a".to_owned()];
        let accounts = vec!["n/a".to_owned()];
        let grant =
            Grant { topics, service_accounts: accounts, allow: [Action::Read].into(), ..Grant::default() };
        let mut image = fixture::image(3);
        assert!(matches!(set(&image, "one", Some(&grant)), Err(Refusal::NotYet { .. })));
        image.feature_level = GRANTS_LEVEL;
        let made = done(&image, &set(&image, "one", Some(&grant)).unwrap().ops);
        assert_eq!(made.grants.get("one"), Some(&grant));
        assert_eq!(set(&made, "one", Some(&grant)).unwrap().ops, vec![], "it is there");
        assert!(
            set(&made, "two words", Some(&grant)).is_err()
                && set(&made, "b", Some(&Grant::default())).is_err()
        );
        let gone = done(&made, &set(&made, "one", None).unwrap().ops);
        assert!(gone.grants.is_empty() && set(&gone, "one", None).unwrap().ops.is_empty());
    }
}
