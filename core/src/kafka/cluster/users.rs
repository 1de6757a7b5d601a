//! Requests about Kafka's users: their SCRAM credentials and their client quotas.
//!
//! SCRAM users belong to grants, and quotas to tenants, so these requests change nothing.

use super::{CodedResult, outcomes};
use crate::access::GrantSpecs;
use crate::kafka::codec::{Malformed, Reader, Writer};
use crate::kafka::{Code, repeats};
use std::collections::BTreeSet;
use std::sync::Arc;

/// Kafka's codes for SCRAM-SHA-256 and SCRAM-SHA-512. Every user has both.
const MECHANISMS: [i8; 2] = [1, 2];

/// Reads a DescribeUserScramCredentials request, and returns each user once. An empty list asks for
/// all users.
///
/// # Errors
/// [`Malformed`].
pub fn read_described(from: &mut Reader<'_>) -> Result<Vec<String>, Malformed> {
    let names = from.list(|from| {
        let name = from.string()?.to_owned();
        from.tags().map(|()| name)
    })?;
    Ok(repeats::unique(names.unwrap_or_default()))
}

/// Writes the DescribeUserScramCredentials response for the users in `wanted`, or for all users if
/// it is empty.
pub fn describe(to: &mut Writer, wanted: &[String], grants: &GrantSpecs, iterations: i32) {
    let users = grants.values().flat_map(|grant| &grant.scram_users);
    let known: BTreeSet<&str> = users.map(|user| user.name.as_str()).collect();
    let names: Vec<&str> = if wanted.is_empty() {
        known.iter().copied().collect()
    } else {
        wanted.iter().map(String::as_str).collect()
    };

    let mut write_outcome = outcomes();
    let found: CodedResult = Ok(());
    let unknown: CodedResult = Err((Code::ResourceNotFound, "no grant lists this user".into()));
    to.i32(0).i16(Code::None as i16).nullable_string(None);
    to.list(&names, |to, name| {
        let is_known = known.contains(*name);
        let outcome = if is_known { &found } else { &unknown };
        let mechanisms: &[i8] = if is_known { &MECHANISMS } else { &[] };
        write_outcome(to.string(name), outcome);
        to.list(mechanisms, |to, mechanism| {
            to.i8(*mechanism).i32(iterations).tags();
        });
        to.tags();
    });
    to.tags();
}

/// Writes a DescribeUserScramCredentials response that fails as a whole.
pub fn refuse_description(to: &mut Writer, (code, message): &(Code, Arc<str>)) {
    to.i32(0).i16(*code as i16).string(message);
    to.list(&[(); 0], |_, ()| {}).tags();
}

/// Reads an AlterUserScramCredentials request, and returns each user once.
///
/// # Errors
/// [`Malformed`].
pub fn read_altered<'a>(from: &mut Reader<'a>) -> Result<Vec<&'a str>, Malformed> {
    let deleted = from.list(|from| {
        let name = from.string()?;
        let _mechanism = from.i8()?;
        from.tags().map(|()| name)
    })?;
    let upserted = from.list(|from| {
        let name = from.string()?;
        let _mechanism_and_iterations = (from.i8()?, from.i32()?);
        let _salt_and_password = (from.bytes()?, from.bytes()?);
        from.tags().map(|()| name)
    })?;

    let mut names = deleted.unwrap_or_default();
    names.extend(upserted.unwrap_or_default());
    Ok(repeats::unique(names))
}

/// Writes the AlterUserScramCredentials response, which refuses every change. A user without a
/// grant could do nothing, and the request does not name one.
pub fn refuse_changes(to: &mut Writer, names: &[&str]) {
    let why =
        "SCRAM users belong to grants: use `pubsub grant set --scram-user`, or a Grant resource";
    let refusal: CodedResult = Err((Code::PolicyViolation, why.into()));

    let mut write_outcome = outcomes();
    to.i32(0).list(names, |to, name| {
        write_outcome(to.string(name), &refusal);
        to.tags();
    });
    to.tags();
}

/// Writes the DescribeClientQuotas response, which is empty for every filter. `kafka-configs` sends
/// this request before it describes SCRAM users.
pub fn no_quotas(to: &mut Writer) {
    to.i32(0).i16(Code::None as i16).nullable_string(None);
    to.list(&[(); 0], |_, ()| {}).tags();
}
