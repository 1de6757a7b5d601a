//! ListConfigResources (KIP-1142).

use super::{OF_BROKER, OF_GROUP, OF_TOPIC, WITHOUT_SETTINGS};
use crate::kafka::codec::{Malformed, Reader, Writer};
use crate::kafka::{Code, repeats};

/// Reads the request, and returns the types to list. It omits those that have no settings here.
///
/// # Errors
/// [`Malformed`].
pub fn read(from: &mut Reader<'_>, v: i16) -> Result<Vec<i8>, Malformed> {
    // Version 0 lists only client metrics.
    if v == 0 {
        return Ok(Vec::new());
    }

    let mut kinds = repeats::unique(from.list(Reader::i8)?.unwrap_or_default());
    if kinds.is_empty() {
        return Ok(vec![OF_GROUP, OF_BROKER, OF_TOPIC]);
    }
    kinds.retain(|kind| !WITHOUT_SETTINGS.contains(kind));
    Ok(kinds)
}

/// Writes the response, with the type and the name of each resource.
pub fn respond(to: &mut Writer, v: i16, listed: Result<Vec<(i8, String)>, Code>) {
    let code = listed.as_ref().err().copied().unwrap_or_default();
    to.i32(0).i16(code as i16);
    to.list(&listed.unwrap_or_default(), |to, (kind, name)| {
        to.string(name);
        if v >= 1 {
            to.i8(*kind);
        }
        to.tags();
    });
    to.tags();
}
