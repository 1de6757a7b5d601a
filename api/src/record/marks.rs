//! The marks that let readers recover the bytes of a value, and how it was published.
//!
//! A value's *bytes* are what a Kafka consumer receives. In the plain form, the Kafka values `a` and
//! `"a"` would both be the JSON `"a"`, and the Kafka value `12` would be the number that was
//! published over HTTP. Brokers therefore convert for readers with [`Conversion::Marked`], which
//! appends one character of white space to such values. A client cannot publish that white space,
//! and the value is still the same JSON. One read of the log can thus serve every format.

/// Follows a string whose quotes and escapes are not part of the value's bytes. A topic with the
/// format `auto` also stores the strings that are published over HTTP with this mark.
pub(super) const TEXT_MARK: u8 = b'\t';
/// Follows the bytes of a Kafka value that parse as a JSON string, number, boolean or null.
pub(super) const SCALAR_MARK: u8 = b' ';

/// How the values of Kafka records become values in Pubsub's own format. In each case, valid JSON
/// becomes JSON, and a value that is not UTF-8 stays bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Conversion {
    /// Other text becomes a JSON string.
    Strings,
    /// Other text stays bytes, so that Kafka clients get it back unchanged.
    Bytes,
    /// Like `Strings`, but objects and arrays may have white space around them, and all other JSON
    /// is marked.
    Marked,
}
