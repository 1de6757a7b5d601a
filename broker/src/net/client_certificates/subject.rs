//! Formats a certificate's subject as Kafka's ACLs name it, which is the result of Java's
//! `X500Principal.getName()`.

use der::asn1::ObjectIdentifier;
use der::oid::db::rfc4519;
use der::{Any, Encode, Tag, Tagged};
use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::name::Name;

/// The attribute types that Java writes by name. It encodes the others, such as an email address.
const KEYWORDS: [(ObjectIdentifier, &str); 9] = [
    (rfc4519::CN, "CN"),
    (rfc4519::L, "L"),
    (rfc4519::ST, "ST"),
    (rfc4519::O, "O"),
    (rfc4519::OU, "OU"),
    (rfc4519::C, "C"),
    (rfc4519::STREET, "STREET"),
    (rfc4519::DC, "DC"),
    (rfc4519::UID, "UID"),
];

pub(super) fn as_in_kafka(subject: &Name) -> Option<String> {
    let mut parts = Vec::new();
    for part in subject.iter_rdn() {
        let attributes: Option<Vec<_>> = part.iter().map(format_attribute).collect();
        parts.push(attributes?.join("+"));
    }
    parts.reverse();
    Some(parts.join(","))
}

fn format_attribute(attribute: &AttributeTypeAndValue) -> Option<String> {
    let kind = match KEYWORDS.iter().find(|(oid, _)| *oid == attribute.oid) {
        Some((_, keyword)) => match decode(&attribute.value) {
            Some(text) => return Some(format!("{keyword}={}", escape(&text))),
            None => (*keyword).to_owned(),
        },
        None => attribute.oid.to_string(),
    };

    let encoded = attribute.value.to_der().ok()?;
    let digits = data_encoding::HEXLOWER.encode(&encoded);
    Some(format!("{kind}=#{digits}"))
}

/// Returns `None` for a type that Java does not decode, and for malformed text. Java replaces the
/// malformed bytes, which would give different subjects the same name.
fn decode(value: &Any) -> Option<String> {
    let bytes = value.value();
    match value.tag() {
        Tag::Utf8String => String::from_utf8(bytes.to_vec()).ok(),
        Tag::BmpString => {
            let (pairs, []) = bytes.as_chunks() else {
                return None;
            };
            let units = pairs.iter().copied().map(u16::from_be_bytes);
            char::decode_utf16(units).map(Result::ok).collect()
        }
        // Java reads these as Latin-1, whatever their types allow.
        Tag::PrintableString | Tag::TeletexString | Tag::Ia5String | Tag::GeneralString => {
            Some(bytes.iter().copied().map(char::from).collect())
        }
        _ => None,
    }
}

fn escape(text: &str) -> String {
    let first = text.len() - text.trim_start_matches(' ').len();
    let unpadded = first..text.trim_end_matches(' ').len();

    let mut escaped = String::new();
    for (index, character) in text.char_indices() {
        // Java leaves these as they are, but they could break a line of a log.
        if character.is_ascii_control() {
            escaped += &format!("\\{:02x}", u32::from(character));
            continue;
        }

        if r#",=+<>#;"\"#.contains(character) || !unpadded.contains(&index) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}
