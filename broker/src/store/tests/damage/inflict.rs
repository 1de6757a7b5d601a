//! Corrupts the files of a volume in random ways that are reproducible from a seed. The test that
//! corrupts the volumes of real clusters also includes this source file.

use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rusqlite::Connection;
use rusqlite::config::DbConfig;
use rusqlite::types::Value;
use std::os::unix::fs::FileExt;
use std::path::Path;

/// A column of a non-empty table in one of the volume's databases.
#[derive(Clone, Debug)]
pub(super) struct Column {
    pub(super) file: String,
    pub(super) table: String,
    pub(super) name: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FileDamage {
    FlippedBit,
    ZeroedPage,
    SwappedPages,
    /// A page has its previous content, as if the disk had lost a write.
    OlderPage,
    Truncated,
    OlderCopy,
    Deleted,
}

/// Returns the names of a volume's database files and write-ahead logs. Empty files are omitted.
pub(super) fn files(dir: &Path) -> Vec<String> {
    let mut names = Vec::new();
    for prefix in ["", "segments/"] {
        let entries = std::fs::read_dir(dir.join(prefix))
            .unwrap()
            .map(Result::unwrap);
        let filled = entries.filter(|entry| entry.metadata().is_ok_and(|found| found.len() > 0));
        names.extend(filled.map(|entry| format!("{prefix}{}", entry.file_name().display())));
    }
    names.retain(|name| name.ends_with(".sqlite") || name.ends_with("-wal"));
    names.sort();
    names
}

/// Chooses a random file from one of three equally likely categories: the catalog, the segments,
/// and all other files.
pub(super) fn choose_file(dir: &Path, rng: &mut StdRng) -> String {
    let prefixes = *[&["pubsub"][..], &["segments"], &["meta", "key"]]
        .choose(rng)
        .unwrap();
    let mut names = files(dir);
    names.retain(|name| prefixes.iter().any(|prefix| name.starts_with(prefix)));
    names.choose(rng).unwrap().clone()
}

pub(super) fn copy_files(from: &Path, to: &Path) {
    std::fs::create_dir_all(to.join("segments")).unwrap();
    for name in files(from) {
        std::fs::copy(from.join(&name), to.join(&name)).unwrap();
    }
}

/// Opens a database in such a way that closing the connection does not checkpoint or delete its
/// write-ahead log.
pub(super) fn connect(path: &Path) -> Connection {
    let sql = Connection::open(path).unwrap();
    sql.set_db_config(DbConfig::SQLITE_DBCONFIG_NO_CKPT_ON_CLOSE, true)
        .unwrap();
    sql.execute_batch("PRAGMA ignore_check_constraints=ON")
        .unwrap();
    sql
}

fn texts(sql: &Connection, query: &str) -> Vec<String> {
    sql.prepare(query)
        .unwrap()
        .query_map([], |row| row.get(0))
        .unwrap()
        .map(Result::unwrap)
        .collect()
}

fn count(sql: &Connection, table: &str) -> u32 {
    sql.query_row(&format!("SELECT count(*) FROM {table}"), [], |row| {
        row.get(0)
    })
    .unwrap()
}

pub(super) fn columns(dir: &Path, file: &str) -> Vec<Column> {
    let sql = connect(&dir.join(file));
    let mut columns = Vec::new();
    for table in texts(
        &sql,
        "SELECT name FROM sqlite_schema WHERE type = 'table' ORDER BY name",
    ) {
        if count(&sql, &table) > 0 {
            let names = texts(
                &sql,
                &format!("SELECT name FROM pragma_table_info('{table}')"),
            );
            columns.extend(names.into_iter().map(|name| Column {
                file: file.to_owned(),
                table: table.clone(),
                name,
            }));
        }
    }
    columns
}

impl Column {
    /// Flips one bit of this column's value in a random row. Returns `false` if the table no longer
    /// has any rows.
    pub(super) fn flip(&self, dir: &Path, rng: &mut StdRng) -> bool {
        let Self { file, table, name } = self;
        let sql = connect(&dir.join(file));
        sql.execute_batch("BEGIN IMMEDIATE").unwrap();
        let rows = count(&sql, table);
        if rows == 0 {
            return false;
        }

        let key = texts(
            &sql,
            &format!("SELECT name FROM pragma_table_info('{table}') WHERE pk > 0"),
        )
        .join(", ");
        let key = if key.is_empty() { "rowid" } else { &key };
        let row = format!(
            "({key}) = (SELECT {key} FROM {table} ORDER BY {key} LIMIT 1 OFFSET {})",
            rng.random_range(0..rows)
        );
        let value = sql
            .query_row(
                &format!("SELECT {name} FROM {table} WHERE {row}"),
                [],
                |row| row.get(0),
            )
            .unwrap();

        sql.execute(
            &format!("UPDATE OR REPLACE {table} SET {name} = ?1 WHERE {row}"),
            [flipped(value, rng)],
        )
        .unwrap();
        sql.execute_batch("COMMIT").unwrap();
        true
    }
}

fn flipped(value: Value, rng: &mut StdRng) -> Value {
    let mut flip = |mut bytes: Vec<u8>| {
        bytes.resize(bytes.len().max(1), 0);
        let at = rng.random_range(0..bytes.len());
        bytes[at] ^= 1 << rng.random_range(0..7);
        bytes
    };
    match value {
        Value::Text(text) => {
            Value::Text(String::from_utf8_lossy(&flip(text.into_bytes())).into_owned())
        }
        Value::Blob(bytes) => Value::Blob(flip(bytes)),
        Value::Integer(number) => {
            // Favor low bits, because a plausible value is harder to detect.
            let bits = *[3, 16, 64].choose(rng).unwrap();
            Value::Integer(number ^ (1 << rng.random_range(0..bits)))
        }
        Value::Null | Value::Real(_) => Value::Integer(1),
    }
}

impl FileDamage {
    pub(super) const ALL: [Self; 7] = [
        Self::FlippedBit,
        Self::ZeroedPage,
        Self::SwappedPages,
        Self::OlderPage,
        Self::Truncated,
        Self::OlderCopy,
        Self::Deleted,
    ];

    /// Applies this kind of damage to the file `name` in `dir`. `older` is the directory of an
    /// earlier copy of the volume.
    pub(super) fn inflict(self, dir: &Path, name: &str, older: &Path, rng: &mut StdRng) {
        let path = dir.join(name);
        let bytes = std::fs::read(&path).unwrap();
        let old = std::fs::read(older.join(name)).unwrap_or_default();
        let page_bytes = match name {
            _ if name.starts_with("segments") => 16 << 10,
            _ if name.starts_with("key") => 4 << 10,
            _ => 8 << 10,
        };
        let pages: Vec<_> = (0..)
            .step_by(page_bytes)
            .zip(bytes.chunks(page_bytes))
            .collect();
        let [(at, page), (other_at, other)] = [(); 2].map(|()| *pages.choose(rng).unwrap());

        let file = std::fs::File::options().write(true).open(&path).unwrap();
        let write = |at: usize, bytes: &[u8]| file.write_all_at(bytes, at as u64).unwrap();
        match self {
            Self::FlippedBit => {
                // Avoid zero bytes, because most of them are unused space.
                let used: Vec<_> = (0..page.len())
                    .filter(|index| *index == 0 || page[*index] != 0)
                    .collect();
                let index = *used.choose(rng).unwrap();
                write(at + index, &[page[index] ^ (1 << rng.random_range(0..8))]);
            }
            Self::ZeroedPage => write(at, &vec![0; page.len()]),
            Self::SwappedPages => {
                write(at, other);
                write(other_at, page);
            }
            Self::OlderPage => {
                let changed: Vec<_> = pages
                    .iter()
                    .zip(old.chunks(page_bytes))
                    .filter(|((_, new), old)| new != old)
                    .collect();
                match changed.choose(rng) {
                    Some(((at, _), old)) => write(*at, old),
                    None => write(at, &vec![0; page.len()]),
                }
            }
            Self::Truncated => file
                .set_len(rng.random_range(0..bytes.len()) as u64)
                .unwrap(),
            Self::OlderCopy => {
                write(0, &old);
                file.set_len(old.len() as u64).unwrap();
            }
            Self::Deleted => std::fs::remove_file(path).unwrap(),
        }
    }
}
