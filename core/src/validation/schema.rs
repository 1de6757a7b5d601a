//! Compiles JSON Schemas. A validation cannot be interrupted, so this module refuses the schemas
//! and values whose validation would take unbounded time or memory.

use super::Violation;
use crate::record::{check_json_text, json_strings};
use crate::wire::formats::Schema;
use jsonschema::json::JsonText;
use jsonschema::{Draft, PatternOptions, Registry, Validator, uri};
use serde_json::Value;

/// The maximum number of subschemas, counting a referenced one again for each reference.
const SUBSCHEMAS_MAX: usize = 10_000;
/// The maximum depth of subschemas, including references. Compiling and validating recurse.
const NESTING_MAX: usize = 64;
/// The memory that all regular expressions of a schema may take, in bytes. The library does not
/// report their size, so the smallest amount that suffices stands for it.
const PATTERN_BYTES: [usize; 3] = [64 << 10, 1 << 20, 16 << 20];
/// The approximate size of a compiled schema for each byte of its text.
const COMPILED_BYTES_PER_BYTE: usize = 32;
/// The maximum number of elements, names and brackets in a value. Each takes up to 64 bytes.
const ELEMENTS_MAX: usize = 500_000;
/// To explain why no alternative matches, the library copies the value for each subschema. This is
/// the maximum total size of those copies, in bytes of text.
const COPIED_BYTES_MAX: usize = 1 << 20;
const REASON_BYTES_MAX: usize = 300;

/// A schema that is ready to check values.
pub struct CompiledSchema {
    validator: Validator<JsonText>,
    size: Size,
    bytes: usize,
}

/// What a schema consists of when its references are followed.
#[derive(Clone, Copy, Default)]
struct Size {
    subschemas: usize,
    patterns: usize,
    has_alternatives: bool,
}

impl CompiledSchema {
    /// Compiles a schema. It is read as draft 2020-12 unless its `$schema` names another.
    ///
    /// # Errors
    /// Returns a message for the user if the schema is invalid, or exceeds a limit.
    pub fn new(schema: &Schema) -> Result<Self, String> {
        let document = schema.to_value();
        let size = measure(&document)?;

        let mut failure = String::new();
        for pattern_bytes in PATTERN_BYTES {
            // Half is for the automaton, and half for the cache that matching builds.
            let each = pattern_bytes / size.patterns.max(1) / 2;
            let patterns = PatternOptions::regex().size_limit(each);
            let built = jsonschema::options_for::<JsonText>()
                .offline()
                .should_validate_formats(false)
                .with_pattern_options(patterns.dfa_size_limit(each))
                .build(&document);

            match built {
                Ok(validator) => {
                    let bytes = COMPILED_BYTES_PER_BYTE * schema.as_str().len()
                        + pattern_bytes * size.patterns.min(1);
                    return Ok(Self {
                        validator,
                        size,
                        bytes,
                    });
                }
                Err(error) => failure = describe_failure(&error),
            }
        }
        Err(failure)
    }

    /// Returns the approximate use of memory.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn subschemas(&self) -> usize {
        self.size.subschemas
    }

    pub(super) fn accepts(&self, value: &[u8]) -> bool {
        !has_too_many_elements(value)
            && JsonText::parse(value).is_ok_and(|json| self.validator.is_valid(json.root()))
            && check_json_text(value).is_ok()
    }

    /// Explains why valid JSON is not accepted.
    pub(super) fn explain(&self, value: &[u8]) -> Violation {
        if has_too_many_elements(value) {
            return Violation::of_value(format!(
                "a schema can check values of up to {ELEMENTS_MAX} elements and names"
            ));
        }

        let unexplained = || Violation::of_value("it does not match the topic's schema");
        let copied_bytes = self.size.subschemas.saturating_mul(value.len());
        if self.size.has_alternatives && copied_bytes > COPIED_BYTES_MAX {
            return unexplained();
        }
        let Ok(json) = JsonText::parse(value) else {
            return unexplained();
        };

        match self.validator.validate(json.root()) {
            Ok(()) => unexplained(),
            Err(error) => Violation {
                path: shortened(error.instance_path().to_string()),
                reason: shortened(error.masked_with("it").to_string()),
            },
        }
    }
}

fn describe_failure(error: &jsonschema::ValidationError<'_>) -> String {
    let reason = shortened(error.to_string());
    let advice = match reason.contains("regex") {
        true => "; patterns cannot have lookaround, backreferences or very large repetitions",
        false => "",
    };
    match error.instance_path().as_str() {
        "" => format!("{reason}{advice}"),
        path => format!("at {path}: {reason}{advice}"),
    }
}

fn shortened(mut text: String) -> String {
    if text.len() > REASON_BYTES_MAX {
        text.truncate(text.floor_char_boundary(REASON_BYTES_MAX));
        text.push('…');
    }
    text
}

fn has_too_many_elements(value: &[u8]) -> bool {
    let count = |text: &[u8]| text.iter().filter(|byte| b",:[{".contains(byte)).count();
    value.len() > ELEMENTS_MAX
        && count(value) - json_strings(value).map(count).sum::<usize>() > ELEMENTS_MAX
}

/// Walks a schema, and follows its references as the library does.
fn measure(document: &Value) -> Result<Size, String> {
    let unresolved = |error: jsonschema::ReferencingError| {
        let reason = shortened(error.to_string());
        format!("{reason}; a schema must contain everything that it refers to")
    };
    let draft = Draft::default().detect(document);
    let base = "json-schema:///";
    let registry = Registry::new()
        .add(base, draft.create_resource_ref(document))
        .and_then(|registry| registry.prepare())
        .map_err(unresolved)?;
    let resolver = registry.resolver(uri::from_str(base).map_err(unresolved)?);
    let resolver = resolver.in_subresource(draft.create_resource_ref(document));

    let mut size = Size::default();
    let mut unvisited = vec![(document, resolver.map_err(unresolved)?, draft, 0)];
    while let Some((schema, resolver, draft, depth)) = unvisited.pop() {
        size.add(schema)?;
        if depth > NESTING_MAX {
            return Err(format!(
                "it is recursive, or its subschemas are nested more than {NESTING_MAX} deep"
            ));
        }

        for child in draft.subresources_of(schema) {
            let draft = draft.detect(child);
            let inner = resolver.in_subresource(draft.create_resource_ref(child));
            unvisited.push((child, inner.map_err(unresolved)?, draft, depth + 1));
        }
        if let Some(reference) = schema["$ref"].as_str() {
            let resolved = resolver.lookup(reference).map_err(unresolved)?;
            let (target, resolver, draft) = resolved.into_inner();
            unvisited.push((target, resolver, draft, depth + 1));
        }
    }
    Ok(size)
}

impl Size {
    fn add(&mut self, schema: &Value) -> Result<(), String> {
        let has = |keyword: &&str| schema.get(*keyword).is_some();
        if let Some(keyword) = ["$dynamicRef", "$recursiveRef"].into_iter().find(has) {
            return Err(format!("{keyword} is not supported: use $ref"));
        }

        let named_patterns = schema["patternProperties"].as_object();
        self.patterns += usize::from(has(&"pattern")) + named_patterns.map_or(0, |all| all.len());
        self.has_alternatives |= ["anyOf", "oneOf"].iter().any(has);
        self.subschemas += 1;
        if self.subschemas > SUBSCHEMAS_MAX {
            return Err(format!(
                "it has more than {SUBSCHEMAS_MAX} subschemas when its references are followed"
            ));
        }
        Ok(())
    }
}
