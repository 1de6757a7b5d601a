//! Reads the passwords of a `Grant`'s SCRAM users from Secrets in the `Grant`'s namespace.

use crate::crd::grant::{Grant, GrantScramUser};
use k8s_openapi::api::core::v1::Secret;
use kube::{Api, Client, ResourceExt};
use pubsub_core::access::scram::ScramUser;

/// The key under which Strimzi stores a user's password.
const DEFAULT_KEY: &str = "password";

/// What the Secrets of one `Grant` hold.
#[derive(Debug, Default)]
pub(super) struct Passwords {
    /// The users whose passwords were read.
    pub(super) users: Vec<ScramUser>,
    /// Why a user is left out. Deleting a Secret thereby revokes its user.
    pub(super) missing: Option<String>,
}

/// Reads the passwords of all SCRAM users of `object`.
///
/// # Errors
/// Fails if the API server did not say whether a Secret is available.
pub(super) async fn read(kube: &Client, object: &Grant) -> Result<Passwords, kube::Error> {
    let namespace = object.namespace().unwrap_or_default();
    let secrets: Api<Secret> = Api::namespaced(kube.clone(), &namespace);

    let mut found = Passwords::default();
    for user in &object.spec.scram_users {
        let outcome = match secrets.get(&user.secret_name).await {
            Ok(secret) => with_password(user, &secret),
            Err(kube::Error::Api(refusal)) if refusal.code == 404 => {
                Err("it does not exist".into())
            }
            Err(kube::Error::Api(refusal)) if refusal.code == 403 => {
                Err("the operator needs a Role that allows `get` on it".into())
            }
            Err(error) => return Err(error),
        };
        match outcome {
            Ok(user) => found.users.push(user),
            Err(why) => {
                found.missing = Some(format!(
                    "SCRAM user {} cannot log in, because of Secret {}: {why}",
                    user.name, user.secret_name
                ));
            }
        }
    }
    Ok(found)
}

fn with_password(user: &GrantScramUser, secret: &Secret) -> Result<ScramUser, String> {
    let key = user.secret_key.as_deref().unwrap_or(DEFAULT_KEY);
    let value = secret.data.as_ref().and_then(|data| data.get(key));
    let password = value
        .and_then(|value| str::from_utf8(&value.0).ok())
        .ok_or_else(|| format!("it has no text under the key {key}"))?;

    let user = ScramUser::new(user.name.as_str(), password);
    user.fault().map_or(Ok(user), Err)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::fixtures::{refusal, scripted_api_server};
    use axum::http::StatusCode;
    use serde_json::json;

    async fn read_with(status: StatusCode, key: &str) -> Result<Passwords, kube::Error> {
        let user = json!({"name": "ann", "secretName": "login", "secretKey": key});
        let spec = json!({"scramUsers": [user], "topics": ["orders"], "allow": ["read"]});
        let mut object = Grant::new("g", serde_json::from_value(spec).unwrap());
        object.metadata.namespace = Some("team".to_owned());

        let secret = json!({"metadata": {"name": "login"}, "data": {"password": "cGVuY2ls"}});
        let response = if status.is_success() {
            (status, secret.to_string())
        } else {
            refusal(status.as_u16())
        };
        let kube = scripted_api_server(move |_, _, _| response.clone()).await;
        read(&kube, &object).await
    }

    #[tokio::test]
    async fn a_user_is_left_out_only_if_its_password_is_known_to_be_unavailable() {
        let found = read_with(StatusCode::OK, "password").await.unwrap();
        assert_eq!(found.users, [ScramUser::new("ann", "pencil")]);
        assert_eq!(found.missing, None);

        for (status, why) in [
            (StatusCode::OK, "the key other"),
            (StatusCode::NOT_FOUND, "does not exist"),
            (StatusCode::FORBIDDEN, "needs a Role"),
        ] {
            let found = read_with(status, "other").await.unwrap();
            assert!(found.users.is_empty());
            assert!(found.missing.unwrap().contains(why), "{why}");
        }
        let failed = read_with(StatusCode::INTERNAL_SERVER_ERROR, "password").await;
        assert!(failed.is_err());
    }
}
