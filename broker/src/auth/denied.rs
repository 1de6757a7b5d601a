//! Authentication and authorization errors.

/// The reason why a request is denied.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Denied {
    /// The caller could not be authenticated.
    #[error("{0}")]
    Unknown(String),
    /// The caller lacks permission for the operation.
    #[error("{0}")]
    Forbidden(String),
    /// This broker does not yet have the cluster metadata or the keys that it needs to check the
    /// token. The caller should retry.
    #[error(
        "this broker cannot check tokens yet: either the broker has not joined its cluster, or the Pubsub \
         operator has not yet supplied the keys that verify Kubernetes service account tokens; retry"
    )]
    Undecided,
    /// The token may be signed with a new key of the named OIDC issuer. The caller should retry.
    #[error(
        "this broker does not know the token's key, and has not yet been able to fetch the current keys of OIDC issuer {0}; retry"
    )]
    KeyPending(String),
}
