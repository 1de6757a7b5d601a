//! The marks that let readers recover the bytes of a converted Kafka value.
//!
//! A value's *bytes* are what a Kafka consumer receives. In the plain form, the Kafka values `a` and
//! `"a"` and the string that was published over HTTP would all be the JSON `"a"`. Brokers therefore
//! convert for readers with [`Conversion::Marked`], which appends one character of white space to
//! the strings of Kafka records. No publish can store such a value, and it is still the same JSON.
//! One read of the log can thus serve every format.

/// Follows a string whose quotes and escapes are not part of the value's bytes.
pub(super) const TEXT_MARK: u8 = b'\t';
/// Follows a string that a Kafka producer has sent with its quotes.
pub(super) const QUOTED_MARK: u8 = b' ';

/// How the values of Kafka records become values in Pubsub's own format. In each case, valid JSON
/// becomes JSON, and a value that is not UTF-8 stays bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Conversion {
    /// Other text becomes a JSON string.
    Strings,
    /// Other text stays bytes, so that Kafka clients get it back unchanged.
    Bytes,
    /// Like `Strings`, but strings are marked, and objects and arrays may have white space around
    /// them.
    Marked,
}
