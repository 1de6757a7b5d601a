//! The format of requests on a link between brokers. Requests are sent as groups of frames, and
//! each group has a signature: `length u32 · 64 hexadecimal digits · frames`. The signing key is
//! derived from the cluster secret and the receiver's challenge. Groups are numbered, so a third
//! party cannot insert, replay or omit a group.
//!
//! On a TLS connection, only the first group is signed. TLS authenticates the receiver, and the
//! signature authenticates the sender. TLS then protects all later groups. The key of that one
//! signature also depends on the TLS session, so the signature cannot be relayed into another
//! session.

use base64::prelude::{BASE64_STANDARD, Engine};
use bytes::{Buf, BytesMut};
use pubsub_client::peer_auth::PeerSecret;
use pubsub_core::limits::LINK_BODY_BYTES_MAX;

const LENGTH_BYTES: usize = 4;
const SIGNATURE_BYTES: usize = 64;
const HEAD_BYTES: usize = LENGTH_BYTES + SIGNATURE_BYTES;
/// The target size of a signed group of frames, in bytes. Frames are added to a group until its
/// size exceeds this value.
pub(super) const GROUP_BYTES: usize = 1 << 20;
const GROUP_BYTES_MAX: usize = GROUP_BYTES + LINK_BODY_BYTES_MAX + HEAD_BYTES;
/// The method name that is included in link signatures. It differs from every HTTP method, so a
/// link signature can never be confused with the signature of an HTTP request.
const METHOD: &str = "LINK";
const METHOD_IN_TLS: &str = "LINK-TLS";

/// The state with which one end of a link signs or verifies groups of frames.
pub(crate) struct Groups {
    key: Option<PeerSecret>,
    /// The key that signs the first group on a TLS link. Later groups on that link need no
    /// signature.
    once: Option<PeerSecret>,
    count: u64,
}

/// The error for a group of frames that has an invalid signature or is too long.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the peer does not have the cluster secret")]
pub(crate) struct Forged;

/// Returns a value that only the two ends of this TLS session know (RFC 8446, section 7.5).
pub(crate) fn session_of<Side>(connection: &rustls::ConnectionCommon<Side>) -> Option<String> {
    let exported = connection
        .export_keying_material([0; 32], b"EXPERIMENTAL pubsub link", None)
        .ok()?;
    Some(BASE64_STANDARD.encode(exported))
}

impl Groups {
    /// Derives the signing keys from the cluster secret and the receiver's challenge. If `secret`
    /// is `None`, nothing is signed. If a TLS `session` is given, the sender signs only its first
    /// group of frames, and the receiver accepts later groups without a signature.
    pub(crate) fn new(secret: Option<&PeerSecret>, challenge: &str, session: Option<&str>) -> Self {
        let once = secret.zip(session).map(|(secret, session)| {
            secret.derived(METHOD_IN_TLS, &format!("{challenge}{session}"))
        });
        Self {
            key: secret.map(|secret| secret.derived(METHOD, challenge)),
            once,
            count: 0,
        }
    }

    /// Begins a group of frames by appending a placeholder for the group's header to `out`. Returns
    /// the position of the placeholder.
    pub(super) fn begin(out: &mut BytesMut) -> usize {
        let start = out.len();
        out.extend_from_slice(&[b'0'; HEAD_BYTES]);
        start
    }

    /// Completes and signs the group of frames whose header is at position `start` in `out`. An
    /// empty group is removed.
    pub(super) fn end(&mut self, start: usize, out: &mut BytesMut) {
        let length = out.len() - start - HEAD_BYTES;
        if length == 0 {
            return out.truncate(start);
        }
        let (head, frames) = out[start..].split_at_mut(HEAD_BYTES);
        head[..LENGTH_BYTES].copy_from_slice(
            &u32::try_from(length)
                .expect("groups are short")
                .to_le_bytes(),
        );
        if let Some(key) = self.once.as_ref().or(self.key.as_ref()) {
            let signature = key.sign(METHOD, &self.count.to_string(), frames);
            head[LENGTH_BYTES..].copy_from_slice(signature.as_bytes());
        }
        if self.once.take().is_some() {
            self.key = None;
        }
        self.count += 1;
    }

    /// Removes the first group of frames from `input` and returns those frames. Returns `None` if
    /// the group is incomplete.
    ///
    /// # Errors
    /// [`Forged`] if the group has an invalid signature or is too long. The caller must then close
    /// the link.
    pub(crate) fn take(&mut self, input: &mut BytesMut) -> Result<Option<BytesMut>, Forged> {
        let Some(mut head) = input.get(..HEAD_BYTES) else {
            return Ok(None);
        };
        let length = usize::try_from(head.get_u32_le()).unwrap_or(usize::MAX);
        if length > GROUP_BYTES_MAX {
            return Err(Forged);
        }
        if input.len() < HEAD_BYTES + length {
            input.reserve(HEAD_BYTES + length - input.len());
            return Ok(None);
        }
        let head = input.split_to(HEAD_BYTES);
        let frames = input.split_to(length);
        if let Some(key) = &self.key {
            let signature = str::from_utf8(&head[LENGTH_BYTES..]).map_err(|_| Forged)?;
            let signed_by =
                |key: &PeerSecret| key.verify(METHOD, &self.count.to_string(), &frames, signature);
            if self.once.take().as_ref().is_some_and(signed_by) {
                self.key = None;
            } else if !signed_by(key) {
                return Err(Forged);
            }
        }
        self.count += 1;
        Ok(Some(frames))
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn secret(text: &str) -> Option<PeerSecret> {
        Some(PeerSecret::new(text).unwrap())
    }

    fn sent(groups: &mut Groups, frames: &[u8]) -> BytesMut {
        let mut out = BytesMut::new();
        let start = Groups::begin(&mut out);
        out.extend_from_slice(frames);
        groups.end(start, &mut out);
        out
    }

    #[test]
    fn groups_are_taken_in_their_order_and_only_once() {
        let secret = secret("the secret of this cluster");
        let mut here = Groups::new(secret.as_ref(), "7", None);
        let mut there = Groups::new(secret.as_ref(), "7", None);
        let groups = [b"one", b"two"].map(|frames| sent(&mut here, frames));
        assert_eq!(sent(&mut here, b""), BytesMut::new());
        let mut half = BytesMut::from(&groups[0][..40]);
        assert_eq!(there.take(&mut half), Ok(None));
        assert_eq!(
            there.take(&mut groups[1].clone()),
            Err(Forged),
            "the first is missing"
        );
        assert_eq!(
            there.take(&mut groups[0].clone()).unwrap().unwrap(),
            &b"one"[..]
        );
        assert_eq!(there.take(&mut groups[0].clone()), Err(Forged), "again");
        assert_eq!(
            there.take(&mut groups[1].clone()).unwrap().unwrap(),
            &b"two"[..]
        );
    }

    #[test]
    fn nobody_without_the_secret_or_with_another_challenge_is_heard() {
        let ours = secret("the secret of this cluster");
        for (theirs, challenge) in [
            (secret("another secret, also long"), "7"),
            (ours.clone(), "8"),
            (None, "7"),
        ] {
            let mut group = sent(
                &mut Groups::new(theirs.as_ref(), challenge, None),
                b"frames",
            );
            assert_eq!(
                Groups::new(ours.as_ref(), "7", None).take(&mut group),
                Err(Forged)
            );
        }
        let mut group = sent(&mut Groups::new(None, "", None), b"frames");
        assert!(
            Groups::new(None, "", None)
                .take(&mut group)
                .unwrap()
                .is_some()
        );
        let mut request = BytesMut::from(&[b'G'; 100][..]);
        assert_eq!(
            Groups::new(None, "", None).take(&mut request),
            Err(Forged),
            "that many bytes can't be"
        );
    }

    #[test]
    fn inside_tls_only_a_first_signature_with_its_own_key_vouches_for_the_rest() {
        let ours = secret("the secret of this cluster");
        let groups = |secret: &Option<PeerSecret>, once| Groups::new(secret.as_ref(), "7", once);
        let unsigned = || sent(&mut groups(&None, None), b"two");
        let mut sender = groups(&ours, Some("session"));
        let mut receiver = groups(&ours, Some("session"));
        let mut first = sent(&mut sender, b"one");
        assert_eq!(
            groups(&ours, None).take(&mut first.clone()),
            Err(Forged),
            "not on a plain connection"
        );
        assert_eq!(
            groups(&ours, Some("another")).take(&mut first.clone()),
            Err(Forged),
            "nor in another session"
        );
        assert!(receiver.take(&mut first).unwrap().is_some());
        assert_eq!(sent(&mut sender, b"two"), unsigned());
        assert_eq!(
            receiver.take(&mut unsigned()).unwrap().unwrap(),
            &b"two"[..]
        );

        // On a TLS connection, a sender may choose to sign every group instead of only the first.
        // In that case the receiver must keep requiring a signature on every group.
        let mut sender = groups(&ours, None);
        let mut receiver = groups(&ours, Some("session"));
        assert!(
            receiver
                .take(&mut sent(&mut sender, b"one"))
                .unwrap()
                .is_some()
        );
        assert_eq!(receiver.take(&mut unsigned()), Err(Forged));
        assert!(
            receiver
                .take(&mut sent(&mut sender, b"two"))
                .unwrap()
                .is_some()
        );

        let mut foreign = sent(
            &mut groups(&secret("another secret, also long"), Some("session")),
            b"one",
        );
        assert_eq!(
            groups(&ours, Some("session")).take(&mut foreign),
            Err(Forged)
        );
        assert_eq!(
            groups(&ours, Some("session")).take(&mut unsigned()),
            Err(Forged)
        );
    }
}
