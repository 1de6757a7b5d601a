//! Compiles JSON Schemas. A validation cannot be interrupted, so this module refuses the schemas
//! and values whose validation would take too much time or memory.

use super::cost::{Cost, measure};
use super::patterns::{ADVICE, AUTOMATA_BYTES_MAX};
use super::{Violation, shortened};
use crate::record::{check_json_text, exceeds_json_elements};
use crate::wire::formats::Schema;
use jsonschema::json::JsonText;
use jsonschema::{PatternOptions, Validator};

/// The most that checking one value may cost, as its size times the schema's passes.
const VALUE_COST_MAX: usize = 1 << 29;
/// The size of the cache that matching builds for one pattern, and for all of a schema, in bytes.
const PATTERN_CACHE_BYTES: (usize, usize) = (128 << 10, 4 << 20);
/// The library keeps an automaton for each direction, and the state of a search in them.
const COMPILED_BYTES_PER_AUTOMATON_BYTE: usize = 3;
/// The approximate size of a compiled schema for each byte of its text.
const COMPILED_BYTES_PER_BYTE: usize = 32;
/// The maximum number of elements, names and brackets in a value. Each takes up to 64 bytes.
const ELEMENTS_MAX: usize = 500_000;
/// To explain why no alternative matches, the library copies the value for each subschema. This is
/// the maximum total size of those copies, in bytes of text.
const COPIED_BYTES_MAX: usize = 1 << 20;

/// A schema that is ready to check values.
pub struct CompiledSchema {
    /// The error is the reason why a stored schema cannot be used.
    validator: Result<Validator<JsonText>, String>,
    cost: Cost,
    bytes: usize,
}

impl CompiledSchema {
    /// Compiles a schema. It is read as draft 2020-12 unless its `$schema` names another.
    ///
    /// # Errors
    /// Returns a message for the user if the schema is invalid, or exceeds a limit.
    pub fn new(schema: &Schema) -> Result<Self, String> {
        let document = schema.to_value();
        let cost = measure(&document)?;

        let (each_max, all_max) = PATTERN_CACHE_BYTES;
        let cache_bytes = each_max.min(all_max / cost.patterns.max(1));
        // The reversed automaton can be larger than the one that was measured.
        let patterns = PatternOptions::regex().size_limit(2 * AUTOMATA_BYTES_MAX);
        let validator = jsonschema::options_for::<JsonText>()
            .offline()
            .should_validate_formats(false)
            .with_pattern_options(patterns.dfa_size_limit(cache_bytes))
            .build(&document)
            .map_err(|error| describe_failure(&error))?;

        let bytes = COMPILED_BYTES_PER_BYTE * schema.as_str().len()
            + COMPILED_BYTES_PER_AUTOMATON_BYTE * cost.pattern_bytes
            + cache_bytes * cost.patterns;
        Ok(Self {
            validator: Ok(validator),
            cost,
            bytes,
        })
    }

    /// Compiles the schema of a topic, which an older release may have accepted. If it exceeds a
    /// limit, no value matches it.
    pub fn stored(schema: &Schema) -> Self {
        Self::new(schema).unwrap_or_else(|reason| Self {
            bytes: reason.len(),
            validator: Err(reason),
            cost: Cost::default(),
        })
    }

    /// Returns the approximate use of memory.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns how often a check may visit each byte of a value.
    pub(super) fn passes(&self) -> usize {
        self.cost.passes.max(1)
    }

    pub(super) fn accepts(&self, value: &[u8]) -> bool {
        self.validator_for(value).is_ok_and(|validator| {
            JsonText::parse(value).is_ok_and(|json| validator.is_valid(json.root()))
                && check_json_text(value).is_ok()
        })
    }

    /// Explains why valid JSON is not accepted.
    pub(super) fn explain(&self, value: &[u8]) -> Violation {
        let validator = match self.validator_for(value) {
            Ok(validator) => validator,
            Err(reason) => return Violation::of_value(reason),
        };

        let unexplained = || Violation::of_value("it does not match the topic's schema");
        let copied_bytes = self.cost.subschemas.saturating_mul(value.len());
        if self.cost.has_alternatives && copied_bytes > COPIED_BYTES_MAX {
            return unexplained();
        }
        let Ok(json) = JsonText::parse(value) else {
            return unexplained();
        };

        match validator.validate(json.root()) {
            Ok(()) => unexplained(),
            Err(error) => Violation {
                path: shortened(error.instance_path().to_string()),
                reason: shortened(error.masked_with("it").to_string()),
            },
        }
    }

    /// Returns the validator, or the reason why it does not check this value.
    fn validator_for(&self, value: &[u8]) -> Result<&Validator<JsonText>, String> {
        let bytes_max = VALUE_COST_MAX / self.passes();
        if value.len() > bytes_max {
            return Err(format!(
                "the topic's schema is so complex that it can check values of up to {bytes_max} bytes"
            ));
        }
        if exceeds_json_elements(value, ELEMENTS_MAX) {
            return Err(format!(
                "a schema can check values of up to {ELEMENTS_MAX} elements and names"
            ));
        }
        self.validator.as_ref().map_err(|reason| {
            format!("the topic's schema must be changed, because it cannot be used: {reason}")
        })
    }
}

fn describe_failure(error: &jsonschema::ValidationError<'_>) -> String {
    let mut reason = shortened(error.to_string());
    if reason.contains("regex") {
        reason = format!("{reason}; {ADVICE}");
    }
    match error.instance_path().as_str() {
        "" => reason,
        path => format!("at {path}: {reason}"),
    }
}
