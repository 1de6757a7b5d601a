//! Generates the record values that the benchmarks publish.

use anyhow::{Context, ensure};

/// Returns pseudorandom numbers from a xorshift generator. The numbers only need to be
/// incompressible, so their statistical quality does not matter.
fn numbers(seed: u32) -> impl Iterator<Item = u64> {
    let mut state = (u64::from(seed) + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    std::iter::repeat_with(move || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    })
}

/// Returns text that resembles JSON events, so that it compresses about as well as real events.
pub(crate) fn events(length: usize, seed: u32) -> Vec<u8> {
    let events = numbers(seed).map(|state| {
        let order = state % 9_000_000;
        let customer = state / 7 % 40_000;
        let cents = state / 11 % 100_000;
        let status = ["created", "paid", "packed", "shipped"][usize::from(state.to_le_bytes()[3]) % 4];
        format!(
            "{{\"order\":{order},\"customer\":\"c-{customer}\",\"total_cents\":{cents},\"status\":\"{status}\"}} "
        )
    });
    events.flat_map(String::into_bytes).take(length).collect()
}

/// Returns incompressible bytes.
pub(crate) fn random(length: usize, seed: u32) -> Vec<u8> {
    numbers(seed)
        .flat_map(u64::to_le_bytes)
        .take(length)
        .collect()
}

/// Generates values that each contain a number. The number determines the rest of the value, so a
/// reader can check every byte.
///
/// Each value is a JSON array of one string, which reaches readers unchanged in every protocol and response
/// format.
pub(crate) struct Numbered {
    length: usize,
    letters: Vec<u8>,
}

const DIGITS: usize = 16;
/// The number of different fillers. A filler is the text that follows the number in a generated
/// value. This constant is a prime.
const FILLERS: u16 = 65_521;

impl Numbered {
    /// Creates values of this length, which includes the brackets, the quotes and the number.
    pub(crate) fn new(length: usize) -> Self {
        let letters = random(usize::from(FILLERS) + length, 0)
            .iter()
            .map(|byte| b'a' + byte % 26)
            .collect();
        Self { length, letters }
    }

    fn filler(&self, number: u64) -> &[u8] {
        let start = usize::try_from(number % u64::from(FILLERS)).expect("16 bits");
        &self.letters[start..start + self.length - DIGITS - 4]
    }

    /// Returns the value with this number.
    pub(crate) fn value(&self, number: u64) -> Vec<u8> {
        [
            format!("[\"{number:016x}").as_bytes(),
            self.filler(number),
            b"\"]",
        ]
        .concat()
    }

    /// Returns the number contained in a value.
    ///
    /// # Errors
    /// Fails if the value is corrupt, that is, if it differs from what [`Self::value`] returns for
    /// that number.
    pub(crate) fn number(&self, value: &[u8]) -> anyhow::Result<u64> {
        let text = value
            .strip_prefix(b"[\"")
            .and_then(|rest| rest.strip_suffix(b"\"]"));
        let (digits, filler) = text
            .and_then(|text| text.split_at_checked(DIGITS))
            .context("a corrupt value")?;
        let number = u64::from_str_radix(str::from_utf8(digits)?, 16).context("a corrupt value")?;
        ensure!(filler == self.filler(number), "a corrupt value");
        Ok(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn random_values_do_not_compress() {
        let batch: Vec<u8> = (0..1_000).flat_map(|seed| random(100, seed)).collect();
        assert!(lz4_flex::block::compress(&batch).len() >= batch.len());
    }

    #[test]
    fn a_changed_byte_of_a_numbered_value_is_detected() {
        let values = Numbered::new(100);
        let value = values.value(77);
        assert_eq!((value.len(), values.number(&value).unwrap()), (100, 77));
        for index in 0..value.len() {
            let mut changed = value.clone();
            changed[index] ^= 1;
            assert_ne!(values.number(&changed).ok(), Some(77), "byte {index}");
        }
    }
}
