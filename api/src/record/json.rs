//! Checks that every reader can parse a JSON text. The rule is the same for all protocols.

use crate::limits::JSON_DEPTH_MAX;
use serde_json::value::RawValue;

/// Returns whether `bytes` are one JSON value that every reader can parse. White space may surround
/// it.
pub fn is_json(bytes: &[u8]) -> bool {
    serde_json::from_slice::<&RawValue>(bytes).is_ok() && check_json_text(bytes).is_ok()
}

/// Iterates over the strings and member names in valid JSON, with their quotes.
pub fn json_strings(mut json: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let start = memchr::memchr(b'"', json)?;
        let end = check_string(json, start + 1).ok()?;
        let (through, rest) = json.split_at_checked(end)?;
        json = rest;
        Some(&through[start..])
    })
}

/// Returns whether a text has more than `most` elements and member names, without decoding it. The
/// text need not be valid JSON.
pub fn exceeds_json_elements(text: &[u8], most: usize) -> bool {
    if text.len() <= most {
        return false;
    }
    let (mut count, mut at) = (0, 0);
    while let Some(byte) = text.get(at).filter(|_| count <= most) {
        at += 1;
        match byte {
            b',' | b':' | b'[' | b'{' => count += 1,
            b'"' => at = end_of_string(text, at),
            _ => {}
        }
    }
    count > most
}

/// Returns the index after the closing quote of the string that continues at `at`.
fn end_of_string(text: &[u8], mut at: usize) -> usize {
    while let Some(found) = text
        .get(at..)
        .and_then(|it| memchr::memchr2(b'"', b'\\', it))
    {
        at += found + 1;
        if text[at - 1] == b'"' {
            return at;
        }
        at += 1;
    }
    text.len()
}

/// Rejects JSON that is syntactically valid but that some readers cannot parse, so that one record
/// cannot block its consumers. This covers numbers beyond a double's range, lone surrogates (RFC
/// 7493 §2.1, §2.2) and excessive nesting. `text` must be syntactically valid JSON.
///
/// # Errors
/// Returns the reason why some readers could not parse the text.
pub fn check_json_text(text: &[u8]) -> Result<(), &'static str> {
    let mut depth = 0_usize;
    let mut at = 0;
    while at < text.len() {
        match text[at] {
            b'"' => {
                at = check_string(text, at + 1)?;
                continue;
            }
            b'{' | b'[' => {
                depth += 1;
                if depth > JSON_DEPTH_MAX {
                    return Err("nested too deep; the limit is 100 levels");
                }
            }
            b'}' | b']' => depth = depth.saturating_sub(1),
            b'-' | b'0'..=b'9' => {
                at = check_number(text, at)?;
                continue;
            }
            _ => {}
        }
        at += 1;
    }
    Ok(())
}

/// Checks that a JSON string contains no lone surrogate. `at` is the index after the string's
/// opening quote. Returns the index after its closing quote.
fn check_string(text: &[u8], mut at: usize) -> Result<usize, &'static str> {
    const LONE: &str = "a string contains a lone surrogate, which is not a Unicode character";
    while let Some(byte) = text.get(at) {
        match byte {
            b'"' => return Ok(at + 1),
            b'\\' if text.get(at + 1) == Some(&b'u') => {
                let high = unit(text, at).ok_or(LONE)?;
                at += 6;
                if (0xdc00..=0xdfff).contains(&high) {
                    return Err(LONE);
                }
                if (0xd800..=0xdbff).contains(&high) {
                    let low = unit(text, at).ok_or(LONE)?;
                    if !(0xdc00..=0xdfff).contains(&low) {
                        return Err(LONE);
                    }
                    at += 6;
                }
            }
            b'\\' => at += 2,
            _ => at += 1,
        }
    }
    Ok(at)
}

/// Returns the UTF-16 code unit of the escape sequence `\uXXXX` at index `at`, or `None` if there
/// is no such sequence.
fn unit(text: &[u8], at: usize) -> Option<u32> {
    let digits = text.get(at..at + 6)?.strip_prefix(b"\\u")?;
    u32::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}

/// Checks that the JSON number that starts at index `at` is within the range of a double. Returns
/// the index after the number.
fn check_number(text: &[u8], at: usize) -> Result<usize, &'static str> {
    let part = |byte: &u8| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E');
    let length = text[at..].iter().take_while(|byte| part(byte)).count();
    let number = &text[at..at + length];
    // A number can be out of range only with an exponent or hundreds of digits, so other numbers
    // are not parsed.
    if length > 300 || number.iter().any(|byte| matches!(byte, b'e' | b'E')) {
        let value: Option<f64> = std::str::from_utf8(number)
            .ok()
            .and_then(|number| number.parse().ok());
        if !value.is_some_and(f64::is_finite) {
            return Err("a number is beyond the range of a double");
        }
    }
    Ok(at + length)
}
