//! The format of W3C Trace Context, which brokers and clients put into the headers of records.

/// Returns whether `text` is a valid `traceparent` value of the form `version-trace-span-flags`.
/// Versions after 00 may have further fields.
pub fn is_traceparent(text: &str) -> bool {
    let is_hex = |field: &str, digits: usize| {
        field.len() == digits
            && field
                .bytes()
                .all(|byte| matches!(byte, b'0'..=b'9' | b'a'..=b'f'))
    };
    let is_id = |field: &str, digits: usize| {
        is_hex(field, digits) && field.bytes().any(|byte| byte != b'0')
    };
    let fields: Vec<_> = text.split('-').collect();
    let [version, trace, span, flags, rest @ ..] = &fields[..] else {
        return false;
    };
    let is_known = is_hex(version, 2) && *version != "ff" && (*version != "00" || rest.is_empty());
    // HTTP joins repeated headers with commas, so a comma means that the header was sent twice.
    // Such a value is invalid.
    is_known && is_id(trace, 32) && is_id(span, 16) && is_hex(flags, 2) && !text.contains(',')
}
