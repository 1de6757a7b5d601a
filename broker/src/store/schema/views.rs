//! Human-readable SQL views of the stored data. They work in the plain `sqlite3` program (3.38 or
//! newer), on a copy of the files or while the broker is running.
//!
//! The view `v_records` parses the stored batches in SQL, and shows one row per record. It does not
//! expand encrypted batches, compressed batches, or extents (ranges of offsets that are stored in a
//! segment file). Each of those appears as one row with the corresponding `kind`.

/// Returns an SQL expression for the text form of a UUID that is stored as 16 bytes in `column`.
fn uuid(column: &str) -> String {
    let part = |from: u32, count: u32| format!("substr(hex({column}), {from}, {count})");
    format!(
        "lower({} || '-' || {} || '-' || {} || '-' || {} || '-' || {})",
        part(1, 8),
        part(9, 4),
        part(13, 4),
        part(17, 4),
        part(21, 12)
    )
}

/// Returns an SQL expression for the little-endian integer of `bytes` bytes that starts at byte
/// `at` of the hexadecimal text `hex`.
///
/// SQL has no function that parses hexadecimal digits. The expression therefore uses `instr` to get
/// each digit's position in `123456789ABCDEF`, which equals the digit's value. For the digit 0,
/// `instr` finds no match and returns 0, which is also correct.
fn little_endian(hex: &str, at: u32, bytes: u32) -> String {
    let digit = |position: u32| format!("instr('123456789ABCDEF', substr({hex}, {position}, 1))");
    let byte = |index: u32| {
        let high = 2 * (at + index) + 1;
        format!(
            "({} * 16 + {}) * {}",
            digit(high),
            digit(high + 1),
            1_u64 << (8 * index)
        )
    };
    format!("({})", (0..bytes).map(byte).collect::<Vec<_>>().join(" + "))
}

/// Returns the statements that recreate all views of `pubsub.sqlite`.
pub(super) fn records() -> String {
    let topic_id = uuid("p.topic_id");
    let topic = format!("coalesce(n.name, {topic_id})");
    let named = "part p LEFT JOIN topic_name n ON n.topic_id = p.topic_id";
    let both = |columns: &str| {
        format!("SELECT {columns} FROM head_0 UNION ALL SELECT {columns} FROM head_1")
    };
    let sizes = both("part, base_offset + count AS end_offset, length(data) AS bytes");
    let batches = both(
        "part, base_offset, count, leader_epoch, base_ts, max_ts, flags, seal, length(data) AS bytes, NULL AS file, data",
    );
    // A replica's row in `part` does not count the batches in the head: its size omits them, and
    // its log end may be too low. `v_partitions` corrects both values from the head tables.
    format!(
        "DROP VIEW IF EXISTS v_topics; DROP VIEW IF EXISTS v_partitions; DROP VIEW IF EXISTS v_batches;
DROP VIEW IF EXISTS v_records; DROP VIEW IF EXISTS stored;
CREATE VIEW v_partitions AS SELECT topic, topic_id, no AS \"partition\", leader_epoch, log_start, hw AS high_watermark, log_end,
    log_end - log_start AS records, bytes
FROM (SELECT {topic} AS topic, {topic_id} AS topic_id, p.no, p.leader_epoch, p.log_start, p.hw,
        max(p.log_end, coalesce(h.end_offset, 0)) AS log_end, p.bytes + coalesce(h.bytes, 0) AS bytes
    FROM {named} LEFT JOIN (SELECT s.part, max(s.end_offset) AS end_offset, sum(s.bytes) AS bytes
        FROM ({sizes}) s JOIN part q ON q.id = s.part WHERE s.end_offset > q.log_start GROUP BY s.part) h ON h.part = p.id);
CREATE VIEW v_topics AS SELECT topic, topic_id, count(*) AS partitions, sum(records) AS records, sum(bytes) AS bytes
    FROM v_partitions GROUP BY topic_id;
CREATE VIEW stored AS SELECT {topic} AS topic, p.no, p.hw, p.log_start, b.*
    FROM (SELECT part, start_offset AS base_offset, end_offset - start_offset AS count, NULL AS leader_epoch,
            nullif(min_ts, -9223372036854775807) AS base_ts, nullif(max_ts, 9223372036854775807) AS max_ts, 0 AS flags, NULL AS seal,
            bytes, printf('segments/%08d.sqlite', segment) AS file, NULL AS data FROM extent UNION ALL {batches}) b
    CROSS JOIN {named} WHERE p.id = b.part AND b.base_offset + b.count > p.log_start;
{}",
        over_stored()
    )
}

/// Returns the statements that create the views of a segment. A segment does not record which of
/// its records are committed or deleted.
pub(super) fn segment() -> String {
    format!(
        "CREATE VIEW stored AS SELECT p.topic, p.no, NULL AS hw, 0 AS log_start, b.*, length(b.data) AS bytes, NULL AS file
    FROM batch b CROSS JOIN part p ON p.id = b.part;
{}",
        over_stored()
    )
}

/// Returns the statements that create `v_batches` and `v_records` over the view `stored`.
///
/// A batch is a 68-byte header followed by frames. Each frame has a 21-byte header and a body. The
/// batch flag 512 is ignored, because it only means that compaction removed some frames. The inner
/// query walks the frames of one batch, and collects the position and the header of each in a JSON
/// array. `json_each` turns that array into rows. This detour is needed because a joined subquery
/// cannot refer to the left side of its join.
fn over_stored() -> String {
    let next = format!("f.at + 4 + {}", little_endian("f.head", 0, 4));
    let length = little_endian("r.head", 0, 4);
    let offset = little_endian("r.head", 4, 4);
    let timestamp = little_endian("r.head", 8, 4);
    let kind = little_endian("r.head", 12, 1);
    let key_length = little_endian("r.head", 13, 4);
    let headers_length = little_endian("r.head", 17, 4);
    format!(
        "CREATE VIEW v_batches AS SELECT topic, no AS \"partition\", base_offset, base_offset + count AS end_offset, count AS records,
    leader_epoch, base_ts AS base_timestamp_ms, max_ts AS max_timestamp_ms, bytes, iif(file IS NULL, seal IS NOT NULL, NULL) AS sealed,
    iif(file IS NULL, 'batch', 'segment') AS kind, file FROM stored;
CREATE VIEW v_records AS
SELECT topic, \"partition\", base + offset_delta AS \"offset\", base_ts + timestamp_delta AS timestamp_ms,
    strftime('%Y-%m-%dT%H:%M:%fZ', (base_ts + timestamp_delta) / 1000.0, 'unixepoch') AS time, leader_epoch,
    base + offset_delta < hw AS committed,
    CASE WHEN closed IS NULL AND kind >= 128 THEN CAST(substr(data, body, key_length) AS TEXT) END AS key,
    CASE WHEN closed IS NOT NULL THEN NULL WHEN headers_length = 0 THEN '{{}}'
        ELSE CAST(substr(data, body + key_length, headers_length) AS TEXT) END AS headers,
    CASE WHEN closed IS NOT NULL THEN closed WHEN kind & 3 = 1 THEN 'json' WHEN kind & 3 = 2 THEN 'bytes' ELSE 'none' END AS kind,
    CASE WHEN closed IS NOT NULL THEN file
        WHEN kind & 3 = 1 THEN CAST(substr(data, body + key_length + headers_length, rest - key_length - headers_length) AS TEXT)
        WHEN kind & 3 = 2 THEN substr(data, body + key_length + headers_length, rest - key_length - headers_length)
        END AS value
FROM (SELECT r.topic, r.no AS \"partition\", r.base, r.base_ts, r.leader_epoch, r.hw, r.log_start, r.data, r.closed, r.file,
        CASE WHEN r.closed IS NOT NULL THEN 0 ELSE {offset} END AS offset_delta, CASE WHEN r.closed IS NOT NULL THEN 0 ELSE {timestamp} END AS timestamp_delta,
        {kind} AS kind, {key_length} AS key_length, {headers_length} AS headers_length,
        r.at + 21 AS body, {length} - 17 AS rest, r.end_offset
    FROM (SELECT b.topic, b.no, b.hw, b.log_start, b.base_offset AS base, b.base_ts, b.leader_epoch, b.data, b.file,
            CASE WHEN b.file IS NOT NULL THEN 'segment' WHEN b.seal IS NOT NULL THEN 'sealed'
                WHEN b.flags & 65023 <> 0 THEN 'compressed' END AS closed,
            b.base_offset + b.count AS end_offset, json_extract(frame.value, '$[0]') AS at, json_extract(frame.value, '$[1]') AS head
        FROM stored b JOIN json_each(CASE WHEN b.bytes <= 68 THEN '[]'
            WHEN b.file IS NOT NULL OR b.seal IS NOT NULL OR b.flags & 65023 <> 0 THEN '[[69, \"\"]]' ELSE (
            WITH RECURSIVE f(at, head) AS (
                SELECT 69, hex(substr(b.data, 69, 21))
                UNION ALL SELECT {next}, hex(substr(b.data, {next}, 21)) FROM f WHERE {next} <= length(b.data))
            SELECT json_group_array(json_array(f.at, f.head)) FROM f) END) frame) r)
WHERE base + offset_delta >= log_start OR (closed IS NOT NULL AND end_offset > log_start);"
    )
}
