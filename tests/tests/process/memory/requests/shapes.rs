//! Generates the largest and the most deeply nested JSON bodies that a schema of the OpenAPI
//! description has room for.

use pubsub_core::limits::{BODY_BYTES_MAX, JSON_ELEMENTS_MAX};
use serde_json::{Map, Value, json};

/// Marks the place in a body that gets the large part.
const HOLE: &str = "\"<hole>\"";
/// What the rest of a body may take, in bytes or elements.
const SPARE: usize = 1_000;

/// A body with one list, map or value of any type, which is still to be filled.
pub(super) struct Shape {
    template: String,
    filling: Filling,
}

#[derive(Clone)]
enum Filling {
    List(String),
    Map(String),
    Nested,
}

impl Shape {
    /// Returns the shapes of a body whose hole is a list or a map of one of `items`, or deeply nested.
    pub(super) fn of_items(template: &Value, items: &[&str]) -> Vec<Self> {
        let items = items.iter().map(ToString::to_string);
        let fillings = items.flat_map(|it| [Filling::List(it.clone()), Filling::Map(it)]);
        let shape = |filling| Self {
            template: template.to_string(),
            filling,
        };
        fillings.chain([Filling::Nested]).map(shape).collect()
    }

    /// Returns the body with as much as the limit on bytes allows, and with as much as the limit on
    /// elements allows.
    pub(super) fn bodies(&self) -> [String; 2] {
        let (bytes, elements) = match &self.filling {
            Filling::List(item) => (item.len() + 1, count(item) + 1),
            Filling::Map(item) => (item.len() + 11, count(item) + 2),
            Filling::Nested => (2, 1),
        };
        let by_bytes = (BODY_BYTES_MAX - SPARE) / bytes;
        [
            by_bytes,
            by_bytes.min((JSON_ELEMENTS_MAX - SPARE) / elements),
        ]
        .map(|it| self.filled(it))
    }

    pub(super) fn filled(&self, count: usize) -> String {
        let part = match &self.filling {
            Filling::List(item) => format!("[{}{item}]", format!("{item},").repeat(count - 1)),
            Filling::Map(item) => {
                let members = (0..count).map(|index| format!("\"{index}\":{item}"));
                format!("{{{}}}", Vec::from_iter(members).join(","))
            }
            Filling::Nested => "[".repeat(count) + &"]".repeat(count),
        };
        self.template.replace(HOLE, &part)
    }
}

pub(super) fn hole() -> Value {
    serde_json::from_str(HOLE).unwrap()
}

fn count(text: &str) -> usize {
    text.matches([',', ':', '[', '{']).count()
}

fn any_fillings() -> [Filling; 3] {
    [
        Filling::List(r#"{"a":0}"#.to_owned()),
        Filling::Map("0".to_owned()),
        Filling::Nested,
    ]
}

/// The OpenAPI description.
pub(super) struct Description(pub(super) Value);

impl Description {
    pub(super) fn shapes(&self, schema: &Value) -> Vec<Shape> {
        let mut holes = self.holes(schema);
        // Brokers ignore fields whose names start with an underscore.
        if let Value::Object(mut body) = self.smallest(schema) {
            body.insert("_".to_owned(), hole());
            let [list, _, nested] = any_fillings();
            holes.extend([list, nested].map(|it| (body.clone().into(), it)));
        }
        let shape = |(template, filling): (Value, _)| Shape {
            template: template.to_string(),
            filling,
        };
        holes.into_iter().map(shape).collect()
    }

    fn resolved<'a>(&'a self, schema: &'a Value) -> &'a Value {
        match schema["$ref"].as_str() {
            Some(reference) => self.0.pointer(&reference[1..]).unwrap(),
            None => schema,
        }
    }

    /// Returns each way to put a hole into the smallest valid value.
    fn holes(&self, schema: &Value) -> Vec<(Value, Filling)> {
        let schema = self.resolved(schema);
        if let Some(alternatives) = alternatives(schema) {
            return alternatives.iter().flat_map(|it| self.holes(it)).collect();
        }

        let mut all = Vec::new();
        let item = |schema| self.smallest(schema).to_string();
        match (type_of(schema), schema["properties"].as_object()) {
            ("array", _) => {
                all.push((hole(), Filling::List(item(&schema["items"]))));
                let inner = self.holes(&schema["items"]).into_iter();
                all.extend(inner.map(|(value, filling)| (json!([value]), filling)));
            }
            ("object", Some(properties)) => {
                for (name, property) in properties {
                    for (value, filling) in self.holes(property) {
                        let mut object = self.smallest(schema);
                        object[name] = value;
                        all.push((object, filling));
                    }
                }
            }
            ("object", None) if schema["additionalProperties"]["type"].is_string() => {
                all.push((hole(), Filling::Map(item(&schema["additionalProperties"]))));
            }
            ("object" | "", _) => {
                all.extend(any_fillings().map(|filling| (json!({"a": hole()}), filling)));
            }
            _ => {}
        }
        all
    }

    fn smallest(&self, schema: &Value) -> Value {
        let schema = self.resolved(schema);
        if let Some(alternatives) = alternatives(schema) {
            return self.smallest(alternatives.last().unwrap());
        }
        match type_of(schema) {
            _ if schema["enum"].is_array() => schema["enum"][0].clone(),
            "string" if schema["format"] == "uuid" => json!(uuid::Uuid::nil()),
            "string" => json!("orders"),
            "boolean" => json!(false),
            "array" => json!([]),
            "object" => {
                let required = pubsub_tests::http::items(&schema["required"]).iter();
                let names = required.map(|name| name.as_str().unwrap());
                let member =
                    |name: &str| (name.to_owned(), self.smallest(&schema["properties"][name]));
                Map::from_iter(names.map(member)).into()
            }
            _ => json!(0),
        }
    }
}

fn alternatives(schema: &Value) -> Option<&Vec<Value>> {
    let mut keywords = ["oneOf", "anyOf", "allOf"].into_iter();
    keywords.find_map(|keyword| schema[keyword].as_array())
}

/// Returns the empty string for a value of any type.
fn type_of(schema: &Value) -> &str {
    let names = &schema["type"];
    names.as_str().or(names[0].as_str()).unwrap_or_default()
}
