//! What each protocol's connection is to the load: requests out, answers in.

/// One connection's protocol. Requests are made before the measurement, as far as they can be.
pub(crate) trait Wire {
    /// Appends a request with records of up to `idle` publishers, under that number; returns how many records it has.
    fn request(&mut self, number: u32, idle: u32, out: &mut Vec<u8>) -> u32;

    /// Takes the first answer off `input`; `None` until it is whole.
    ///
    /// # Errors
    /// When it is a refusal, or no answer.
    fn answer(&mut self, input: &[u8]) -> anyhow::Result<Option<Answer>>;
}

/// A piece of input.
pub(crate) struct Answer {
    /// Its length.
    pub(crate) bytes: usize,
    /// Which request it answers, if any.
    pub(crate) number: Option<u32>,
}
