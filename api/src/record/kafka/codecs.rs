//! The compression codecs of Kafka batches.

use crate::record::BatchError;
use std::io::{Read, Write};

/// Decompresses the records of a Kafka batch.
///
/// # Errors
/// [`BatchError::Limits`] if the result exceeds `bytes_max`, [`BatchError::Compression`] if
/// decompression fails.
pub(super) fn decompressed(
    codec: u16,
    bytes: &[u8],
    bytes_max: usize,
) -> Result<Vec<u8>, BatchError> {
    let bounded = |from: &mut dyn Read| {
        let mut plain = Vec::new();
        let limit = u64::try_from(bytes_max).expect("small");
        from.take(limit + 1)
            .read_to_end(&mut plain)
            .map_err(|_| BatchError::Compression)?;
        within(plain.len(), bytes_max).map(|_| plain)
    };
    match codec {
        1 => bounded(&mut flate2::read::GzDecoder::new(bytes)),
        2 => unsnapped(bytes, bytes_max),
        3 => bounded(&mut lz4_flex::frame::FrameDecoder::new(bytes)),
        4 => bounded(
            &mut zstd::stream::read::Decoder::new(bytes).map_err(|_| BatchError::Compression)?,
        ),
        _ => Err(BatchError::Compression),
    }
}

fn within(length: usize, bytes_max: usize) -> Result<usize, BatchError> {
    if length <= bytes_max {
        Ok(length)
    } else {
        Err(BatchError::Limits { count: 0, length })
    }
}

/// Compresses the records of a Kafka batch. Snappy is written as a bare block, without the framing
/// that Java clients add but do not require.
pub(super) fn compressed(codec: u16, records: &[u8]) -> Vec<u8> {
    let packed = match codec {
        1 => {
            let mut out = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
            out.write_all(records).and_then(|()| out.finish())
        }
        2 => snap::raw::Encoder::new()
            .compress_vec(records)
            .map_err(std::io::Error::other),
        3 => {
            let mut out = lz4_flex::frame::FrameEncoder::new(Vec::new());
            out.write_all(records)
                .and_then(|()| out.finish().map_err(std::io::Error::other))
        }
        4 => zstd::stream::encode_all(records, zstd::DEFAULT_COMPRESSION_LEVEL),
        _ => Ok(records.to_vec()),
    };
    packed.expect("memory can be compressed")
}

/// Decompresses Snappy. Java clients wrap the blocks in their own framing, while other clients send
/// one bare block.
fn unsnapped(bytes: &[u8], bytes_max: usize) -> Result<Vec<u8>, BatchError> {
    const FRAMED: &[u8] = b"\x82SNAPPY\0";
    let mut plain = Vec::new();
    let mut add = |block: &[u8]| {
        let length = snap::raw::decompress_len(block).map_err(|_| BatchError::Compression)?;
        let start = plain.len();
        plain.resize(within(start.saturating_add(length), bytes_max)?, 0);
        snap::raw::Decoder::new()
            .decompress(block, &mut plain[start..])
            .map_err(|_| BatchError::Compression)
    };
    let Some(framed) = bytes.strip_prefix(FRAMED) else {
        add(bytes)?;
        return Ok(plain);
    };
    // Skip the two version fields in the header of the Java clients' framing. Their values have
    // never changed.
    let mut rest = framed.get(8..).ok_or(BatchError::Compression)?;
    while !rest.is_empty() {
        let (length, blocks) = rest.split_first_chunk().ok_or(BatchError::Compression)?;
        let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
        let (block, others) = blocks
            .split_at_checked(length)
            .ok_or(BatchError::Compression)?;
        add(block)?;
        rest = others;
    }
    Ok(plain)
}
