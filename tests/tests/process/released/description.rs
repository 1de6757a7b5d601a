//! The current OpenAPI description offers everything that the released one did.

use pubsub_tests::http::items;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::path::Path;

/// The elements of an OpenAPI description, such as operations, parameters and fields. Each key
/// names an element, for example `GET /poll > query topic`. The value is whether the element is
/// required.
type Offer = BTreeMap<String, bool>;

fn document(file: &str) -> Value {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("golden")
        .join(file);
    serde_json::from_slice(&std::fs::read(path).unwrap()).unwrap()
}

fn members(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

fn offer(document: &Value) -> Offer {
    let mut offer = Offer::new();
    for (path, methods) in members(&document["paths"]) {
        for (method, operation) in members(methods) {
            let at = format!("{} {path}", method.to_uppercase());
            for parameter in items(&operation["parameters"]) {
                let place = parameter["in"].as_str().unwrap();
                let name = parameter["name"].as_str().unwrap();
                offer.insert(
                    format!("{at} > {place} {name}"),
                    parameter["required"] == true,
                );
            }
            let body = &operation["requestBody"];
            offer.insert(format!("{at} > body"), body["required"] == true);
            contents(document, body, &format!("{at} > body"), &mut offer);
            for (status, answer) in members(&operation["responses"]) {
                offer.insert(format!("{at} > {status}"), false);
                contents(document, answer, &format!("{at} > {status}"), &mut offer);
            }
            offer.insert(at, false);
        }
    }
    offer
}

fn contents(document: &Value, holder: &Value, at: &str, offer: &mut Offer) {
    for (media, content) in members(&holder["content"]) {
        let at = format!("{at} > {media}");
        offer.insert(at.clone(), false);
        fields(document, &content["schema"], &at, offer);
    }
}

/// Adds the fields of a JSON schema to `offer`. If the schema has several alternatives, the fields
/// of each alternative are listed under that alternative's name.
fn fields(document: &Value, schema: &Value, at: &str, offer: &mut Offer) {
    if !schema.is_object() {
        return;
    }
    if let Some(reference) = schema["$ref"].as_str() {
        let named = document.pointer(reference.trim_start_matches('#')).unwrap();
        return fields(document, named, at, offer);
    }
    for part in items(&schema["allOf"])
        .iter()
        .chain([&schema["items"], &schema["additionalProperties"]])
    {
        fields(document, part, at, offer);
    }
    let alternatives = items(&schema["anyOf"])
        .iter()
        .chain(items(&schema["oneOf"]));
    let alternatives: Vec<_> = alternatives
        .filter(|schema| schema["type"] != "null")
        .collect();
    for schema in &alternatives {
        let name = schema["$ref"]
            .as_str()
            .and_then(|path| path.rsplit('/').next());
        let below = name
            .filter(|_| alternatives.len() > 1)
            .map(|name| format!("{at} > {name}"));
        offer.extend(below.clone().map(|name| (name, false)));
        fields(document, schema, below.as_deref().unwrap_or(at), offer);
    }
    for (name, field) in members(&schema["properties"]) {
        let at = format!("{at} > {name}");
        offer.insert(
            at.clone(),
            items(&schema["required"]).contains(&json!(name)),
        );
        fields(document, field, &at, offer);
    }
}

/// Returns the breaking changes from `then` to `now`: elements that were removed, and request
/// elements that became required.
fn broken(then: &Value, now: &Value) -> Vec<String> {
    let then = offer(then);
    let now = offer(now);
    let gone = then
        .keys()
        .filter(|name| !now.contains_key(*name))
        // These headers asked for what every response now has.
        .filter(|name| !name.starts_with("GET /export/progress > header X-Pubsub-With-"))
        .map(|name| format!("{name}: is gone"));
    let required = now.iter().filter(|(name, required)| {
        // A newly required element breaks old clients only if it is part of a request, and its
        // parent element already existed. A response may gain required fields. A new optional
        // request element may also have required parts, because old clients never send that
        // element.
        let above = name
            .rsplit_once(" > ")
            .is_some_and(|(above, _)| then.contains_key(above));
        let sent = [" > body", " > query", " > header"]
            .iter()
            .any(|place| name.contains(place));
        **required && sent && above && then.get(*name) != Some(&true)
    });
    gone.chain(required.map(|(name, _)| format!("{name}: is required now")))
        .collect()
}

#[test]
fn the_api_offers_what_the_released_one_did_and_asks_for_no_more() {
    for released in [
        "released/openapi.json",
        "released/0.2.0/openapi.json",
        "released/0.3.0/openapi.json",
        "released/0.4.0/openapi.json",
        "released/0.5.0/openapi.json",
    ] {
        let broken = broken(&document(released), &document("openapi.json"));
        assert!(
            broken.is_empty(),
            "programs written for {released} break:\n{}",
            broken.join("\n")
        );
    }
}

#[test]
fn what_is_gone_and_what_is_required_now_is_named() {
    let then = document("released/openapi.json");
    let mut now = then.clone();
    let schemas = &mut now["components"]["schemas"];
    schemas["Polled"]["properties"]
        .as_object_mut()
        .unwrap()
        .remove("lag");
    schemas["CommitRequest"]["required"] = json!(["topic", "offset", "partition"]);
    now["paths"]["/poll"]["get"]["parameters"][1]["required"] = json!(true);
    now["paths"].as_object_mut().unwrap().remove("/livez");
    let broken = broken(&then, &now);
    for expected in [
        "GET /livez: is gone",
        "GET /poll > 200 > application/json > lag: is gone",
        "POST /commit > body > application/json > partition: is required now",
        "GET /poll > query partition: is required now",
    ] {
        assert!(
            broken.iter().any(|line| line == expected),
            "{expected} is not in {broken:#?}"
        );
    }
}
