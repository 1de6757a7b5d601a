//! Compares `values.yaml` and the `Topic` CRD with `values.schema.json`.

use crate::helm::{refused, render, root};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;

fn schema() -> Value {
    let text = fs::read_to_string(root().join("charts/pubsub/values.schema.json")).unwrap();
    serde_json::from_str(&text).unwrap()
}

fn resolved<'a>(all: &'a Value, schema: &'a Value) -> &'a Value {
    match schema["$ref"].as_str() {
        Some(name) => all.pointer(name.strip_prefix('#').unwrap()).unwrap(),
        None => schema,
    }
}

/// Collects the settings that a schema lists, e.g. `broker.log`.
fn listed(all: &Value, schema: &Value, at: &str, into: &mut BTreeSet<String>) {
    let properties = resolved(all, schema)["properties"].as_object();
    for (name, property) in properties.into_iter().flatten() {
        let path = if at.is_empty() {
            name.clone()
        } else {
            format!("{at}.{name}")
        };
        listed(all, property, &path, into);
        into.insert(path);
    }
}

/// Collects the paths of the settings that have a default in `values`. Descends into a nested
/// object only if the schema lists that object's properties.
fn with_default(
    all: &Value,
    schema: &Value,
    values: &Value,
    at: &str,
    into: &mut BTreeSet<String>,
) {
    let schema = resolved(all, schema);
    if schema.get("properties").is_none() {
        return;
    }
    for (name, value) in values.as_object().into_iter().flatten() {
        let path = if at.is_empty() {
            name.clone()
        } else {
            format!("{at}.{name}")
        };
        with_default(all, &schema["properties"][name], value, &path, into);
        into.insert(path);
    }
}

/// Returns a message for each setting that appears in only one of `values.yaml` and
/// `values.schema.json`.
pub(crate) fn differences() -> Vec<String> {
    let schema = schema();
    let text = fs::read_to_string(root().join("charts/pubsub/values.yaml")).unwrap();
    let values: Value = serde_yaml::from_str(&text).unwrap();
    let mut known = BTreeSet::new();
    let mut given = BTreeSet::new();
    listed(&schema, &schema, "", &mut known);
    with_default(&schema, &schema, &values, "", &mut given);
    // These two settings need no default in `values.yaml`. Helm itself defines `global`, and a
    // parent chart sets `enabled` to switch this chart on or off.
    known.remove("global");
    known.remove("enabled");
    // Every setting in the schema must have a default in `values.yaml`. The fields of list elements
    // cannot have defaults, but they are not in `known`, because `listed` does not descend into
    // lists.
    let in_lists = |path: &&String| !given.contains(*path);
    let missing = known
        .iter()
        .filter(in_lists)
        .map(|path| format!("{path} is not in values.yaml"));
    let unknown = given
        .difference(&known)
        .map(|path| format!("{path} is not in values.schema.json"));
    missing.chain(unknown).collect()
}

/// Returns the objects in the schema that list their properties but also allow unlisted properties.
pub(crate) fn open_objects() -> Vec<String> {
    fn look(at: &str, schema: &Value, found: &mut Vec<String>) {
        let Some(object) = schema.as_object() else {
            return;
        };
        if object.contains_key("properties")
            && object.get("additionalProperties") != Some(&Value::Bool(false))
        {
            found.push(at.to_owned());
        }
        for (key, value) in object {
            look(&format!("{at}/{key}"), value, found);
        }
    }
    let mut found = Vec::new();
    look("#", &schema(), &mut found);
    found
}

/// Converts a CRD's schema to one that refuses unknown fields, which Kubernetes drops with a warning.
fn strict(of: &Value) -> Value {
    // Kubernetes takes null for an omitted field.
    let mut schema = match of["type"].as_str() {
        Some(kind) => json!({"type": [kind, "null"]}),
        None => json!({"type": ["integer", "string", "null"]}),
    };
    for limit in ["minimum", "maximum", "maxLength", "maxItems", "pattern"] {
        if let Some(value) = of.get(limit) {
            schema[limit] = value.clone();
        }
    }
    if let Some(values) = of["enum"].as_array() {
        schema["enum"] = values.iter().cloned().chain([Value::Null]).collect();
    }

    for nested in ["items", "additionalProperties"] {
        if let Some(value) = of.get(nested) {
            schema[nested] = strict(value);
        }
    }
    for (name, field) in of["properties"].as_object().into_iter().flatten() {
        schema["properties"][name] = strict(field);
        schema["additionalProperties"] = json!(false);
    }
    schema
}

#[test]
fn the_schema_of_a_topic_is_generated_from_the_crd() {
    let definition = json!(pubsub_operator::crd::definition());
    let spec = "/spec/versions/0/schema/openAPIV3Schema/properties/spec";
    let expected = strict(definition.pointer(spec).unwrap());
    if schema()["definitions"]["topicSpec"] == expected {
        return;
    }
    assert!(
        std::env::var_os("UPDATE_GOLDEN").is_some(),
        "UPDATE_GOLDEN=1 writes topicSpec in values.schema.json"
    );

    let file = root().join("charts/pubsub/values.schema.json");
    let text = fs::read_to_string(&file).unwrap();
    let start = r#"    "topicSpec": "#;
    let line = text.lines().find(|line| line.starts_with(start)).unwrap();
    fs::write(file, text.replace(line, &format!("{start}{expected},"))).unwrap();
}

#[test]
fn a_misspelled_field_of_a_topic_is_refused() {
    let topics = |spec: Value| format!("topics={}", json!([{"name": "jobs", "spec": spec}]));

    let wrong = topics(json!({"retention": {"group": ["billing"]}}));
    let said = refused(&["--set-json", &wrong]);
    assert!(
        said.contains("/topics/0/spec/retention") && said.contains("'group'"),
        "{said}"
    );

    let right = topics(json!({
        "retention": {"groups": ["billing"], "bytesPerPartition": "1Gi"}, "maxRecordBytes": 1024,
        "partitioner": null, "kafkaSettings": {"min.compaction.lag.ms": "1000"},
    }));
    assert!(render(&["--set-json", &right]).contains("- billing"));
}
