//! This broker's recent events, stored in `meta.sqlite`. The control task appends them, and any
//! task may read them.

use super::numbers::unsigned;
use super::schema::open_reader;
use super::{OpenError, StoreError};
use pubsub_core::control::Event;
use pubsub_core::ids::StorageId;
use pubsub_core::limits::EVENTS_MAX;
use rusqlite::{Connection, params};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

/// A stored event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredEvent {
    /// The event's id. Each event has a higher id than the previous event, and ids are never reused
    /// on the same volume.
    pub id: u64,
    /// The wall-clock time at which the event was stored, in milliseconds since 1970.
    pub at_ms: i64,
    pub event: Event,
}

/// A page of events, and its position in the event log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventPage {
    /// The events of this page, oldest first.
    pub events: Vec<StoredEvent>,
    /// The id of the last event that was read for this page, even if that event was skipped because
    /// it could not be parsed. The next page begins after this id.
    pub end: u64,
    /// The id of the oldest retained event, or `newest + 1` if there is none.
    pub oldest: u64,
    /// The id of the newest event ever stored, or 0 if there is none.
    pub newest: u64,
}

/// A reader of events. Clones share the connection.
#[derive(Clone)]
pub struct EventLog {
    connection: Arc<Mutex<Connection>>,
    volume: StorageId,
}

impl std::fmt::Debug for EventLog {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("EventLog")
            .field("volume", &self.volume)
            .finish_non_exhaustive()
    }
}

impl EventLog {
    pub(super) fn open(path: &Path, volume: StorageId) -> Result<Self, OpenError> {
        Ok(Self {
            connection: Arc::new(Mutex::new(open_reader(path)?)),
            volume,
        })
    }

    /// Returns the id of this broker's volume. Event ids are meaningful only within that volume.
    pub fn volume(&self) -> StorageId {
        self.volume
    }

    /// Returns up to `limit` events after the event with id `after`, oldest first. An `after` of 0
    /// starts at the oldest retained event.
    ///
    /// # Errors
    /// An SQLite error.
    pub async fn after(&self, after: u64, limit: u32) -> Result<EventPage, StoreError> {
        self.read(move |_| after, limit).await
    }

    /// Returns the newest `limit` events, oldest first.
    ///
    /// # Errors
    /// An SQLite error.
    pub async fn newest(&self, limit: u32) -> Result<EventPage, StoreError> {
        self.read(move |newest| newest.saturating_sub(u64::from(limit)), limit)
            .await
    }

    async fn read(
        &self,
        after: impl FnOnce(u64) -> u64 + Send + 'static,
        limit: u32,
    ) -> Result<EventPage, StoreError> {
        let shared = Arc::clone(&self.connection);
        let reading = tokio::task::spawn_blocking(move || {
            let connection = shared.lock().unwrap_or_else(PoisonError::into_inner);
            page(&connection, after, limit)
        });
        reading.await.unwrap_or(Err(StoreError::Closed))
    }
}

fn page(
    connection: &Connection,
    after: impl FnOnce(u64) -> u64,
    limit: u32,
) -> Result<EventPage, StoreError> {
    let (newest, oldest) = connection
        .prepare_cached(
            "SELECT coalesce((SELECT seq FROM sqlite_sequence WHERE name = 'event'), 0),
                 (SELECT min(id) FROM event)",
        )?
        .query_row([], |row| {
            Ok((unsigned(row, 0)?, row.get::<_, Option<i64>>(1)?))
        })?;
    let oldest = oldest
        .and_then(|oldest| u64::try_from(oldest).ok())
        .unwrap_or(newest + 1);
    let after = after(newest);
    let mut page = EventPage {
        events: Vec::new(),
        end: after,
        oldest,
        newest,
    };
    let mut statement = connection
        .prepare_cached("SELECT id, at_ms, event FROM event WHERE id > ?1 ORDER BY id LIMIT ?2")?;
    let mut rows = statement.query(params![i64::try_from(after).unwrap_or(i64::MAX), limit])?;
    while let Some(row) = rows.next()? {
        page.end = unsigned(row, 0)?;
        // An event may have been stored since `page.newest` was queried, so raise it if necessary.
        // Do so only here in the loop: before the first row, `page.end` is the caller's `after`,
        // which need not be a real id.
        page.newest = page.newest.max(page.end);
        // Skip an event that cannot be parsed, because another release may have stored it in a
        // different format. Skipping is safe, because events are used only for display.
        if let Ok(event) = serde_json::from_str(row.get_ref(2)?.as_str().unwrap_or_default()) {
            page.events.push(StoredEvent {
                id: page.end,
                at_ms: row.get(1)?,
                event,
            });
        }
    }
    Ok(page)
}

/// Stores events in one transaction, and deletes the oldest ones in excess of [`EVENTS_MAX`].
/// Returns the id of the newest event.
pub(super) fn keep(
    connection: &mut Connection,
    at_ms: i64,
    texts: &[String],
) -> rusqlite::Result<u64> {
    let transaction = connection.transaction()?;
    {
        let mut insert =
            transaction.prepare_cached("INSERT INTO event(at_ms, event) VALUES (?1, ?2)")?;
        for text in texts {
            insert.execute(params![at_ms, text])?;
        }
    }
    let newest = transaction.last_insert_rowid();
    let kept = i64::try_from(EVENTS_MAX).expect("a small limit");
    transaction.execute("DELETE FROM event WHERE id <= ?1", [newest - kept])?;
    transaction.commit()?;
    Ok(u64::try_from(newest).unwrap_or(0))
}

/// Initializes the event ids in a file that replaces a lost file. The new ids must be higher than
/// all ids of the lost file, so that readers' cursors stay valid.
///
/// The ids start at the current Unix time in milliseconds. That value is high enough, because a
/// broker stores far fewer events than there have been milliseconds since 1970.
pub(super) fn skip_lost(connection: &Connection) -> rusqlite::Result<()> {
    connection.execute_batch(
        "BEGIN; DELETE FROM sqlite_sequence; INSERT INTO sqlite_sequence VALUES ('event', unixepoch() * 1000); COMMIT",
    )
}
