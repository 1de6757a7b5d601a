//! Maps a record's key to its partition.

use serde::{Deserialize, Serialize};

/// How a record's key selects its partition.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Partitioner {
    /// Hashes the key with CRC-32C and the MurmurHash3 finalizer. See [`partition_of_key`]. Settings
    /// that name no partitioner mean this one, because topics had it by default up to release 0.5.0.
    #[default]
    Crc32c,
    /// Hashes the key with MurmurHash2, as Kafka's Java client does. New topics get this one.
    Murmur2,
}

impl Partitioner {
    /// Returns the partition of a key.
    pub fn partition(self, key: &[u8], partitions: u32) -> u32 {
        match self {
            Self::Crc32c => partition_of_key(key, partitions),
            Self::Murmur2 => (murmur2(key) & 0x7fff_ffff) % partitions.max(1),
        }
    }

    /// Returns the partitioner's name in the API.
    pub fn name(self) -> &'static str {
        match self {
            Self::Crc32c => "crc32c",
            Self::Murmur2 => "murmur2",
        }
    }

    /// Returns whether this is the partitioner that stored settings leave unstated.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// Returns a key's partition under [`Partitioner::Crc32c`]. The key's CRC-32C is mixed with the MurmurHash3 finalizer, then
/// taken modulo the number of partitions. Without the mixing, keys of one or two characters would
/// cluster in a few partitions.
pub fn partition_of_key(key: &[u8], partitions: u32) -> u32 {
    let sum = crc_fast::checksum(crc_fast::CrcAlgorithm::Crc32Iscsi, key);
    let mut mixed = u32::try_from(sum).expect("a checksum of 32 bits");
    mixed = (mixed ^ (mixed >> 16)).wrapping_mul(0x85eb_ca6b);
    mixed = (mixed ^ (mixed >> 13)).wrapping_mul(0xc2b2_ae35);
    (mixed ^ (mixed >> 16)) % partitions.max(1)
}

/// Austin Appleby's 32-bit MurmurHash2, with Kafka's seed.
fn murmur2(key: &[u8]) -> u32 {
    const SEED: u32 = 0x9747_b28c;
    const FACTOR: u32 = 0x5bd1_e995;
    let (words, tail) = key.as_chunks::<4>();
    let mut hash = SEED ^ u32::try_from(key.len()).unwrap_or(u32::MAX);
    for word in words {
        let word = u32::from_le_bytes(*word).wrapping_mul(FACTOR);
        hash = hash.wrapping_mul(FACTOR) ^ (word ^ (word >> 24)).wrapping_mul(FACTOR);
    }
    if !tail.is_empty() {
        hash = (hash
            ^ tail
                .iter()
                .rfold(0, |word, byte| word << 8 | u32::from(*byte)))
        .wrapping_mul(FACTOR);
    }
    hash = (hash ^ (hash >> 13)).wrapping_mul(FACTOR);
    hash ^ (hash >> 15)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn murmur2_gives_the_hashes_of_the_java_client() {
        // The results of `Utils.murmur2` in Kafka's Java client.
        for (key, hash) in [
            ("", 275_646_681),
            ("21", -973_932_308),
            ("abc", 479_470_107),
            ("foobar", -790_332_482),
            ("a-little-bit-long-string", -985_981_536),
        ] {
            assert_eq!(murmur2(key.as_bytes()).cast_signed(), hash, "{key}");
        }
        assert_eq!(Partitioner::Murmur2.partition(b"foobar", 1_000), 166);
    }
}
