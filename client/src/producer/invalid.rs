//! The position of the record for which a topic's validation has rejected a request.

use super::PublishError;
use crate::transport::CallError;
use pubsub_api::wire::error::Detail;
use pubsub_api::wire::formats::INVALID_VALUE;

impl PublishError {
    /// Returns the invalid record's index in its request.
    pub(super) fn invalid_record(&self) -> Option<usize> {
        let Self::No(error) = self else {
            return None;
        };
        let Detail::Fields(fields) = &error.problem()?.detail else {
            return None;
        };
        let field = fields.first().filter(|field| field.kind == INVALID_VALUE)?;
        field.loc.get(2)?.parse().ok()
    }

    /// Replaces that index with the one that the caller knows, or with none for a single record.
    pub(super) fn at_record(mut self, index: Option<usize>) -> Self {
        if self.invalid_record().is_some()
            && let Self::No(CallError::Refused { problem, .. }) = &mut self
            && let Detail::Fields(fields) = &mut problem.detail
        {
            let place = index.map(|index| ["records".to_owned(), index.to_string()]);
            fields[0].loc.splice(1..3, place.into_iter().flatten());
        }
        self
    }
}
