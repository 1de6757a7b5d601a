//! The accepted metadata image in `meta.sqlite`. Each topic has its own row, and one more row, the
//! *frame*, holds the rest of the image.

use super::numbers::signed;
use super::{OpenError, StoreError};
use pubsub_core::control::image::{Image, TopicEntry};
use pubsub_core::ids::TopicId;
use rusqlite::{Connection, OptionalExtension, Row, params};
use sha2::{Digest, Sha256};
use std::path::Path;
use std::sync::Arc;
use uuid::Uuid;

/// Replaces the stored image `before` with `image`. Writes only the topics that differ.
pub(super) fn write(
    connection: &Connection,
    before: Option<&Image>,
    image: &Image,
) -> Result<(), StoreError> {
    if before.is_none() {
        connection.execute("DELETE FROM topic", [])?;
    }
    let mut forget = connection.prepare_cached("DELETE FROM topic WHERE id = ?1")?;
    let mut put = connection
        .prepare_cached("INSERT OR REPLACE INTO topic(id, sha256, entry) VALUES (?1, ?2, ?3)")?;
    // Iterate over the old and new topics in parallel, since both maps are sorted by id. With many
    // topics, a separate map lookup for each topic would dominate the cost of this function.
    let mut known = before
        .map(|image| image.topics.iter())
        .into_iter()
        .flatten()
        .peekable();
    for (id, entry) in &image.topics {
        while let Some((gone, _)) = known.next_if(|(known, _)| *known < id) {
            forget.execute([gone.0.as_bytes()])?;
        }
        let kept = known.next_if(|(known, _)| *known == id);
        if !kept.is_some_and(|(_, kept)| Arc::ptr_eq(kept, entry) || kept == entry) {
            let text = entry.to_json().map_err(StoreError::Image)?;
            put.execute(params![id.0.as_bytes(), &Sha256::digest(&text)[..], text])?;
        }
    }
    for (gone, _) in known {
        forget.execute([gone.0.as_bytes()])?;
    }
    let frame = image.frame_to_json().map_err(StoreError::Image)?;
    let epoch = signed(image.at.epoch.0)?;
    let version = signed(image.at.version)?;
    let count = u32::try_from(image.topics.len()).expect("the size of metadata is limited");
    connection
        .prepare_cached(
            "INSERT OR REPLACE INTO accepted(one, epoch, version, sha256, image, topics) VALUES (1, ?1, ?2, ?3, ?4, ?5)",
        )?
        .execute(params![epoch, version, &Sha256::digest(&frame)[..], frame, count])?;
    Ok(())
}

/// Converts an image from the older format, in which the whole image is stored in a single row, to
/// the format with one row per topic.
pub(super) fn split(connection: &Connection, image: &Image) -> Result<(), StoreError> {
    let whole = connection
        .query_row("SELECT topics IS NULL FROM accepted", [], |row| row.get(0))
        .optional()?;
    if whole == Some(true) {
        write(connection, None, image)
    } else {
        Ok(())
    }
}

/// Reads the accepted image; `None` if there is none yet.
///
/// # Errors
/// [`OpenError::Meta`] if the image is corrupt, or an SQLite error.
pub(super) fn read(connection: &Connection, path: &Path) -> Result<Option<Arc<Image>>, OpenError> {
    let failed = |source| OpenError::sqlite(path, source);
    let damaged = |detail: String| OpenError::Meta {
        path: path.to_owned(),
        detail,
    };
    let frame = connection
        .query_row("SELECT sha256, image, topics FROM accepted", [], |row| {
            Ok((checked(row, 0)?, row.get::<_, Option<u32>>(2)?))
        })
        .optional()
        .map_err(failed)?;
    let Some((text, count)) = frame else {
        return Ok(None);
    };
    let text =
        text.ok_or_else(|| damaged("the metadata image does not match its hash".to_owned()))?;
    let mut image =
        Image::from_json(&text).map_err(|error| damaged(format!("the metadata image: {error}")))?;
    let mut statement = connection
        .prepare("SELECT sha256, entry, id FROM topic")
        .map_err(failed)?;
    let mut rows = statement.query([]).map_err(failed)?;
    while let Some(row) = rows.next().map_err(failed)? {
        let id = TopicId(Uuid::from_bytes(row.get(2).map_err(failed)?));
        let text = checked(row, 0).map_err(failed)?;
        let text = text.ok_or_else(|| damaged(format!("topic {id} does not match its hash")))?;
        let entry = TopicEntry::from_json(&text)
            .map_err(|error| damaged(format!("topic {id}: {error}")))?;
        image.topics.insert(id, Arc::new(entry));
    }
    match count {
        Some(count) if usize::try_from(count) != Ok(image.topics.len()) => Err(damaged(format!(
            "{} topics were found, but {count} were written",
            image.topics.len()
        ))),
        Some(_) | None => Ok(Some(Arc::new(image))),
    }
}

/// Reads a hash from column `index` and a text from the next column. Returns the text, or `None` if
/// it doesn't match the hash.
fn checked(row: &Row<'_>, index: usize) -> rusqlite::Result<Option<Vec<u8>>> {
    let expected = row.get::<_, Vec<u8>>(index)?;
    let text = row.get::<_, Vec<u8>>(index + 1)?;
    Ok((Sha256::digest(&text)[..] == expected[..]).then_some(text))
}
