//! Looking up keys in compacted topics.

use crate::Client;
use crate::transport::{CallError, Request, segment};
use base64::Engine;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use pubsub_api::lookup::check_key;
use pubsub_api::wire::client::ReadRecord;
use pubsub_api::wire::error::{Problem, ProblemCode};

impl Client {
    /// Returns the newest committed record that has the given key in a compacted topic. Returns
    /// `None` if there is no such record or the key was deleted.
    ///
    /// # Errors
    /// `CONFLICT` if the topic is not compacted, `VALIDATION_FAILED` for a key of more than 8,192
    /// bytes, `ROUTE_NOT_FOUND` from brokers before 0.3.0; otherwise see [`CallError`].
    ///
    /// # Cancel safety
    /// May be dropped at any time.
    pub async fn get(
        &self,
        topic: &str,
        key: impl AsRef<[u8]>,
    ) -> Result<Option<ReadRecord>, CallError> {
        // Check the key's length in the client. A key far above the limit would not fit into a URL,
        // so no broker could return the proper error.
        check_key(key.as_ref()).map_err(|detail| CallError::Refused {
            broker: String::new(),
            problem: Box::new(Problem::of(ProblemCode::ValidationFailed, detail)),
        })?;
        let path = format!(
            "/topics/{}/keys/{}",
            segment(topic),
            BASE64_URL_SAFE_NO_PAD.encode(key)
        );
        match self
            .transport
            .json(
                Request::get(path)
                    .query("key_encoding", "base64")
                    .formats(self.transport.formats),
            )
            .await
        {
            Ok(record) => Ok(Some(record)),
            Err(error) if error.problem_code() == Some(ProblemCode::KeyNotFound) => Ok(None),
            Err(error) => Err(error),
        }
    }
}
