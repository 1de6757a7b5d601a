//! The interface between the load generator and each protocol: encoding requests and parsing
//! responses.

/// The protocol state of one connection. As far as possible, requests are encoded before the
/// measurement starts.
pub(crate) trait Wire {
    /// Appends to `out` a request with the id `number` and at most `idle` records. Returns the
    /// number of records in the request.
    fn request(&mut self, number: u32, idle: u32, out: &mut Vec<u8>) -> u32;

    /// Parses the first response in `input`. Returns `None` if the response is incomplete.
    ///
    /// # Errors
    /// Fails if the response is an error or is malformed.
    fn answer(&mut self, input: &[u8]) -> anyhow::Result<Option<Answer>>;
}

/// A response or other message from the server.
pub(crate) struct Answer {
    /// The length of the message in the input.
    pub(crate) bytes: usize,
    /// The number of the request that this message responds to, if any.
    pub(crate) number: Option<u32>,
}
