#![allow(clippy::unwrap_used)]

use super::*;
use serde_json::{Value, json};

fn compile(schema: Value) -> Result<CompiledSchema, String> {
    CompiledSchema::new(&schema.into())
}

fn with_schema(schema: Value) -> Rules {
    Rules {
        format: ValueFormat::Json,
        schema: Some(compile(schema).unwrap().into()),
    }
}

fn fault(rules: &Rules, value: &[u8]) -> Option<String> {
    let mut findings = Findings::default();
    rules.check(Some(value), &mut findings, 1);
    findings.explained.pop().map(|(_, it)| it.to_string())
}

#[test]
fn a_violation_has_the_path_and_never_the_value() {
    let rules = with_schema(json!({
        "required": ["items"],
        "properties": {"items": {"items": {"$ref": "#/$defs/item"}}},
        "$defs": {"item": {"properties": {"card": {"pattern": "^[0-9]{4}$"}}}},
    }));
    assert_eq!(fault(&rules, b" {\"items\":[{\"card\":\"1234\"}]}\n"), None);

    let told = fault(&rules, br#"{"items":[{},{"card":"secret"}]}"#).unwrap();
    assert!(told.contains("at /items/1/card: "), "{told}");
    assert!(!told.contains("secret"), "{told}");
    assert!(fault(&rules, b"{}").unwrap().contains("\"items\""));
}

#[test]
fn the_format_is_checked_with_or_without_a_schema() {
    let of_format = |format| Rules {
        format,
        schema: None,
    };
    for rules in [of_format(ValueFormat::Json), with_schema(json!({}))] {
        let too_deep = "[".repeat(101) + &"]".repeat(101);
        for value in ["", "secret", "{}{}", "\u{feff}{}", "1e999", &too_deep] {
            let told = fault(&rules, value.as_bytes()).expect(value);
            assert!(!told.contains("secret") && !told.ends_with(' '), "{told}");
        }
        assert!(fault(&rules, b"\"\xff\"").unwrap().contains("UTF-8"));
    }

    let text = of_format(ValueFormat::Text);
    assert_eq!(fault(&text, b"{ not JSON"), None);
    assert!(fault(&text, b"ab\xff").unwrap().contains("byte 2"));
}

#[test]
fn tombstones_pass_and_invalid_values_are_counted() {
    let rules = with_schema(json!({"type": "integer"}));
    let mut findings = Findings::default();
    for value in [Some("1"), None, Some("null"), Some("1.0"), Some("1.5")] {
        rules.check(value.map(str::as_bytes), &mut findings, 1);
    }

    let indices: Vec<_> = findings.explained.iter().map(|(index, _)| *index).collect();
    assert_eq!(
        (findings.checked, findings.invalid, indices),
        (5, 2, vec![2])
    );
}

#[test]
fn schemas_without_a_bound_on_their_work_are_refused() {
    let doubling = (0..20).map(|level| {
        let next = json!({"$ref": format!("#/$defs/{}", level + 1)});
        (level.to_string(), json!({"allOf": [next, next]}))
    });
    let mut doubling: serde_json::Map<_, _> = doubling.collect();
    doubling.insert("20".to_owned(), json!({}));

    for (schema, reason) in [
        (json!({"items": {"$ref": "#"}}), "recursive"),
        (
            json!({"$id": "https://a.test/a", "items": {"$id": "b/", "not": {"$ref": "../a"}}}),
            "recursive",
        ),
        (json!({"$ref": "#/x", "x": {"$ref": "#/x"}}), "recursive"),
        (json!({"$dynamicRef": "#a"}), "$dynamicRef"),
        (json!({"$defs": doubling}), "10000 subschemas"),
        (json!({"$ref": "https://a.test/other"}), "must contain"),
        (json!({"$ref": "file:///etc/hostname"}), "must contain"),
        (json!({"pattern": "a(?=b)"}), "look"),
        (json!({"pattern": "[b-a]"}), "invalid"),
        (json!({"pattern": "^.{0,65535}$"}), "use maxLength"),
        (json!({"pattern": "(a{1000}){1000}"}), "repetitions"),
        (json!({"type": "text"}), "at /type"),
    ] {
        let told = compile(schema.clone()).err().unwrap_or_default();
        assert!(told.contains(reason), "{schema}: {told}");
    }
}

#[test]
fn older_drafts_and_large_patterns_are_accepted() {
    let rules = with_schema(json!({
        "$schema": "http://json-schema.org/draft-07/schema#",
        "definitions": {"name": {"type": "string", "pattern": r"^\p{L}{1,40}$"}},
        "items": [{"$ref": "#/definitions/name"}, {"format": "email"}],
    }));
    assert_eq!(fault(&rules, r#"["Åsa","no address"]"#.as_bytes()), None);
    assert!(fault(&rules, br#"["1"]"#).is_some());
}

#[test]
fn only_elements_outside_strings_count_toward_the_limit() {
    let rules = with_schema(json!({}));
    let commas = "0,".repeat(500_001);
    assert_eq!(fault(&rules, format!("[\"{commas}\"]").as_bytes()), None);

    let told = fault(&rules, format!("[{commas}0]").as_bytes()).unwrap();
    assert!(told.contains("500000 elements"), "{told}");
}

fn nested(levels: usize, applicator: &str, unevaluated: &str) -> Value {
    let innermost = json!({"properties": {"a": {}}});
    (0..levels).fold(
        innermost,
        |inner, _| json!({applicator: [inner], unevaluated: false}),
    )
}

#[test]
fn keywords_that_repeat_their_subschemas_count_each_repetition() {
    for applicator in ["allOf", "anyOf", "oneOf"] {
        for unevaluated in ["unevaluatedProperties", "unevaluatedItems"] {
            assert!(compile(nested(6, applicator, unevaluated)).is_ok());
            let told = compile(nested(28, applicator, unevaluated))
                .err()
                .unwrap_or_default();
            assert!(told.contains("repeats those inside it"), "{told}");
        }
    }

    // Each of these applies to another part of the value.
    let closed = |inner| json!({"properties": {"a": inner}, "unevaluatedProperties": false});
    let deep = (0..25).fold(json!({}), |inner, _| closed(inner));
    assert!(compile(deep).unwrap().passes() < 200);
}

#[test]
fn a_pattern_costs_as_many_matches_as_can_be_under_way() {
    for pattern in ["a[ab]{2000}c", "^[ab]*a[ab]{2000}c", "(a|b|ab){1500}c"] {
        for schema in [
            json!({"pattern": pattern}),
            json!({"patternProperties": {pattern: {}}}),
        ] {
            let told = compile(schema).err().unwrap_or_default();
            assert!(told.contains("matches active at once"), "{pattern}: {told}");
        }
    }

    for pattern in [
        "^.{0,4096}$",
        r"^[\s\S]{1,5000}$",
        r"^\p{L}{1,100}$",
        r"^([a-z0-9-]{1,63}\.){1,127}[a-z]{2,63}$",
        r"^[\w.+-]{1,64}@[\w.-]{1,255}\.[a-z]{2,63}$",
        "[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}",
    ] {
        let compiled = compile(json!({"pattern": pattern})).expect(pattern);
        assert!(compiled.passes() <= 512, "{pattern}: {}", compiled.passes());
    }
}

#[test]
fn a_complex_schema_refuses_a_value_whose_check_would_take_too_long() {
    let rules = with_schema(json!({"items": {"pattern": "a[ab]{500}c"}}));
    let value = |bytes: usize| json!(["b".repeat(bytes)]).to_string();
    let told = |bytes| fault(&rules, value(bytes).as_bytes()).unwrap();
    assert!(told(1_000).contains("does not match"));
    assert!(told(1_000_000).contains("so complex"));
}

#[test]
fn a_stored_schema_beyond_the_limits_matches_no_value_and_says_why() {
    let schema = nested(28, "allOf", "unevaluatedProperties");
    let rules = Rules {
        format: ValueFormat::Json,
        schema: Some(CompiledSchema::stored(&schema.into()).into()),
    };
    let told = fault(&rules, br#"{"a":1}"#).unwrap();
    assert!(told.contains("must be changed"), "{told}");
}

#[test]
fn a_schema_with_an_email_pattern_takes_a_small_part_of_the_cache() {
    for pattern in [
        r"^[^@\s]{1,64}@[^@\s]{1,255}$",
        r"^[\w.+-]{1,64}@[\w.-]{1,255}\.[a-z]{2,63}$",
    ] {
        let bytes = compile(json!({"pattern": pattern})).unwrap().bytes();
        assert!(bytes < 1 << 20, "{pattern}: {bytes}");
    }
}
