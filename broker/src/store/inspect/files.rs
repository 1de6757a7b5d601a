//! Runs the integrity checks that a broker runs at startup, but without changing any file.

use crate::store::volume::Paths;
use crate::store::{OpenError, catalog, identity, key_index, meta, recover, schema};
use rusqlite::Connection;

/// Returns the problems found in a volume, excluding corrupt batches.
pub(super) fn verify(paths: &Paths, records: &Connection) -> Vec<OpenError> {
    let loaded = recover::load_verified(records, |_, row| row.data = Default::default());
    let mut results = vec![
        loaded
            .map(drop)
            .map_err(|error| OpenError::of_store(&paths.records, error)),
        verify_segments_are_known(paths, records),
    ];

    if schema::has_checksums(records).unwrap_or(false) {
        for path in [&paths.meta, &paths.meta_copy] {
            results.push(meta::verify(path).and_then(|state| match state {
                Some((hard, known)) => identity::compare(paths, records, &hard, known).map(drop),
                None => Err(OpenError::Torn {
                    meta: path.clone(),
                    records: paths.records.clone(),
                }),
            }));
        }
        results.extend(key_index::Kind::ALL.map(|kind| key_index::verify(paths, kind)));
    }
    results.into_iter().filter_map(Result::err).collect()
}

fn verify_segments_are_known(paths: &Paths, records: &Connection) -> Result<(), OpenError> {
    let mut files = paths.segment_files()?;
    for entry in catalog::segments(records, None)
        .map_err(|source| OpenError::sqlite(&paths.records, source))?
    {
        files.remove(&entry.id);
    }

    // Report a segment file that the catalog does not list, but only if the file still exists. A
    // running broker may have deleted the segment since the directory was listed.
    paths.require_empty(files)
}
