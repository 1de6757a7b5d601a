//! What the three batch actions share.

use super::fault::{Kind, Outcome};
use super::respond;
use axum::response::Response;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

pub(super) const ENTRIES_MAX: u32 = 10;
const ID_BYTES_MAX: usize = 80;

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Batch<T> {
    pub(super) queue_url: Option<String>,
    pub(super) entries: Option<Vec<T>>,
}

/// Checks the entries' ids, and returns them.
pub(super) fn checked_ids<'a>(
    ids: impl ExactSizeIterator<Item = &'a Option<String>>,
) -> Outcome<Vec<String>> {
    if ids.len() == 0 {
        return Err(Kind::EmptyBatchRequest.because("a batch needs at least one entry"));
    }
    if ids.len() > ENTRIES_MAX as usize {
        let message = format!(
            "the batch has {} entries; the limit is {ENTRIES_MAX}",
            ids.len()
        );
        return Err(Kind::TooManyEntriesInBatchRequest.because(message));
    }

    let ids: Vec<String> = ids.map(|id| id.clone().unwrap_or_default()).collect();
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
    let mut seen = BTreeSet::new();
    for id in &ids {
        if !(1..=ID_BYTES_MAX).contains(&id.len()) || !id.bytes().all(is_allowed) {
            return Err(Kind::InvalidBatchEntryId.because(format!(
                "an entry's Id must have 1 to {ID_BYTES_MAX} letters, digits, hyphens or underscores"
            )));
        }
        if !seen.insert(id) {
            return Err(Kind::BatchEntryIdsNotDistinct.because(format!("the Id {id} is repeated")));
        }
    }
    Ok(ids)
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Results<T> {
    successful: Vec<Successful<T>>,
    failed: Vec<Failed>,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Successful<T> {
    id: String,
    #[serde(flatten)]
    output: T,
}

#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
struct Failed {
    id: String,
    sender_fault: bool,
    code: Kind,
    message: String,
}

/// Responds with the outcome of each entry. If none has succeeded and a retry could, the whole request
/// fails, because SDKs retry only requests.
pub(super) fn respond_each<T: Serialize>(
    ids: Vec<String>,
    outcomes: Vec<Outcome<T>>,
) -> Outcome<Response> {
    let mut faults = outcomes.iter().filter_map(|it| it.as_ref().err());
    if outcomes.iter().all(Result::is_err)
        && let Some(fault) = faults.find(|fault| fault.kind.is_retried())
    {
        return Err(fault.clone());
    }

    let mut results = Results {
        successful: Vec::new(),
        failed: Vec::new(),
    };
    for (id, outcome) in ids.into_iter().zip(outcomes) {
        match outcome {
            Ok(output) => results.successful.push(Successful { id, output }),
            Err(fault) => results.failed.push(Failed {
                id,
                sender_fault: !fault.kind.is_retried(),
                code: fault.kind,
                message: fault.message,
            }),
        }
    }
    respond(&results)
}
