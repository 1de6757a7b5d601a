//! Bounds the work of compiling a schema and of checking a value, from the schema alone.
//!
//! The unit is a *pass*: one visit of each byte of a value.

use super::patterns::Patterns;
use super::shortened;
use jsonschema::{Draft, ReferencingError, Registry, uri};
use referencing::Resolver;
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

/// The maximum number of subschemas, counting one again each time that it is referenced or evaluated.
const SUBSCHEMAS_MAX: usize = 10_000;
/// The maximum depth of subschemas, including references. Compiling and validating recurse.
const NESTING_MAX: usize = 64;
/// The maximum number of a pattern's matches that can be active at once.
const PATTERN_WIDTH_MAX: usize = 1_000;
/// Following one of those matches takes as long as this many passes.
const PASSES_PER_MATCH: usize = 4;
/// The library divides exactly, with large integers.
const MULTIPLE_OF_PASSES: usize = 50;
/// Comparing this many names or constants takes as long as one pass.
const COMPARISONS_PER_PASS: usize = 8;

/// The keywords whose subschemas each apply to a different part of a value.
const DISJOINT: [&str; 3] = ["properties", "prefixItems", "items"];
/// The keywords whose subschemas apply only where they are referenced.
const DEFINITIONS: [&str; 2] = ["$defs", "definitions"];
const UNEVALUATED: [&str; 2] = ["unevaluatedProperties", "unevaluatedItems"];

/// What a schema costs when its references are followed.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Cost {
    pub(super) passes: usize,
    pub(super) subschemas: usize,
    pub(super) has_alternatives: bool,
    /// The number of different patterns, and the size of their automata.
    pub(super) patterns: usize,
    pub(super) pattern_bytes: usize,
}

/// What evaluating one subschema takes.
#[derive(Clone, Copy, Default)]
struct Work {
    passes: usize,
    subschemas: usize,
}

impl std::ops::AddAssign for Work {
    fn add_assign(&mut self, other: Self) {
        self.passes += other.passes;
        self.subschemas += other.subschemas;
    }
}

#[derive(Clone, Copy, Default)]
struct Measured {
    /// The work of deciding whether a value is valid.
    check: Work,
    /// The work of finding the members that the subschema has evaluated. That repeats the checks of
    /// the subschemas in it, so each nested `unevaluatedProperties` multiplies the work.
    marking: Work,
}

#[derive(Default)]
struct Walk {
    visits: usize,
    has_alternatives: bool,
    patterns: Patterns,
    widths: BTreeMap<String, usize>,
}

/// Walks a schema, and follows its references as the library does.
///
/// # Errors
/// Returns a message for the user if the schema exceeds a limit.
pub(super) fn measure(document: &Value) -> Result<Cost, String> {
    let draft = Draft::default().detect(document);
    let base = "json-schema:///";
    let registry = Registry::new()
        .add(base, draft.create_resource_ref(document))
        .and_then(|registry| registry.prepare())
        .map_err(unresolved)?;
    let resolver = registry.resolver(uri::from_str(base).map_err(unresolved)?);
    let resolver = resolver.in_subresource(draft.create_resource_ref(document));

    let mut walk = Walk::default();
    let Measured { check, .. } = walk.visit(document, &resolver.map_err(unresolved)?, draft, 0)?;
    Ok(Cost {
        passes: check.passes,
        subschemas: check.subschemas,
        has_alternatives: walk.has_alternatives,
        patterns: walk.widths.len(),
        pattern_bytes: walk.patterns.bytes,
    })
}

impl Walk {
    fn visit(
        &mut self,
        schema: &Value,
        resolver: &Resolver<'_>,
        draft: Draft,
        depth: usize,
    ) -> Result<Measured, String> {
        self.enter(schema, depth)?;
        let own = Work {
            passes: self.own_passes(schema)?,
            subschemas: 1,
        };
        let (mut check, mut marking) = (own, own);
        let mut add_repeated = |inner: Measured| {
            check += inner.check;
            marking += inner.check;
            marking += inner.marking;
        };

        let (disjoint, definitions) = (children(schema, &DISJOINT), children(schema, &DEFINITIONS));
        let mut parts = Work::default();
        for child in draft.subresources_of(schema) {
            let draft = draft.detect(child);
            let inner = resolver.in_subresource(draft.create_resource_ref(child));
            let inner = self.visit(child, &inner.map_err(unresolved)?, draft, depth + 1)?;

            let address = std::ptr::from_ref(child);
            if disjoint.contains(&address) {
                parts.passes = parts.passes.max(inner.check.passes);
                parts.subschemas += inner.check.subschemas;
            } else if !definitions.contains(&address) {
                add_repeated(inner);
            }
        }
        if let Some(reference) = schema["$ref"].as_str() {
            let resolved = resolver.lookup(reference).map_err(unresolved)?;
            let (target, resolver, draft) = resolved.into_inner();
            add_repeated(self.visit(target, &resolver, draft, depth + 1)?);
        }

        check += parts;
        // A value is an object or an array, so only one of these keywords applies to it.
        if UNEVALUATED.iter().any(|it| schema.get(it).is_some()) {
            check += marking;
        }
        if check.subschemas > SUBSCHEMAS_MAX {
            return Err(format!(
                "a check evaluates more than {SUBSCHEMAS_MAX} subschemas, because each \
                 unevaluatedProperties or unevaluatedItems repeats those inside it"
            ));
        }
        Ok(Measured { check, marking })
    }

    fn enter(&mut self, schema: &Value, depth: usize) -> Result<(), String> {
        let has = |keyword: &&str| schema.get(*keyword).is_some();
        if let Some(keyword) = ["$dynamicRef", "$recursiveRef"].into_iter().find(has) {
            return Err(format!("{keyword} is not supported: use $ref"));
        }
        self.has_alternatives |= ["anyOf", "oneOf"].iter().any(has);

        self.visits += 1;
        if self.visits > SUBSCHEMAS_MAX {
            return Err(format!(
                "it has more than {SUBSCHEMAS_MAX} subschemas when its references are followed"
            ));
        }
        if depth > NESTING_MAX {
            return Err(format!(
                "it is recursive, or its subschemas are nested more than {NESTING_MAX} deep"
            ));
        }
        Ok(())
    }

    /// Returns the passes of a schema's keywords, without those of its subschemas.
    fn own_passes(&mut self, schema: &Value) -> Result<usize, String> {
        let constants = schema["enum"].as_array().into_iter().flatten();
        let dependent = ["dependentRequired", "dependentSchemas", "dependencies"];
        // The library finds a string among the constants by its hash.
        let comparisons =
            constants.filter(|it| !it.is_string()).count() + children(schema, &dependent).len();
        let mut passes = 1 + comparisons / COMPARISONS_PER_PASS;
        if schema.get("multipleOf").is_some() {
            passes += MULTIPLE_OF_PASSES;
        }

        let named = schema["patternProperties"].as_object().into_iter();
        let named = named.flat_map(|it| it.keys().map(String::as_str));
        for pattern in named.chain(schema["pattern"].as_str()) {
            passes += PASSES_PER_MATCH * self.width(pattern)?;
        }
        Ok(passes)
    }

    fn width(&mut self, pattern: &str) -> Result<usize, String> {
        if let Some(width) = self.widths.get(pattern) {
            return Ok(*width);
        }
        let shown = || shortened(Value::from(pattern).to_string());
        let width = self.patterns.width(pattern);
        let width = width.map_err(|fault| format!("the pattern {} {fault}", shown()))?;
        if width > PATTERN_WIDTH_MAX {
            return Err(format!(
                "the pattern {} can have more than {PATTERN_WIDTH_MAX} matches active at once: \
                 begin it with ^, or shorten its repetitions",
                shown()
            ));
        }
        self.widths.insert(pattern.to_owned(), width);
        Ok(width)
    }
}

/// Returns the addresses of the values of these keywords, and of the elements of those.
fn children(schema: &Value, keywords: &[&str]) -> BTreeSet<*const Value> {
    let mut all = Vec::new();
    for keyword in keywords {
        match schema.get(keyword) {
            Some(Value::Array(elements)) => all.extend(elements),
            Some(Value::Object(members)) if *keyword != "items" => all.extend(members.values()),
            other => all.extend(other),
        }
    }
    all.into_iter().map(std::ptr::from_ref).collect()
}

fn unresolved(error: ReferencingError) -> String {
    let reason = shortened(error.to_string());
    format!("{reason}; a schema must contain everything that it refers to")
}
