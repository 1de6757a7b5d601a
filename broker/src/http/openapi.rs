//! The OpenAPI document, generated from the handlers, and a self-contained page that displays it.

pub(super) mod answers;
pub(crate) mod parameters;

use super::route::{Route, RouteIndex, route, router};
use axum::response::{Html, IntoResponse, Response};
use http::{HeaderValue, Method, header};
use pubsub_core::wire::client::{PublishedBatch, PublishedMany};
use pubsub_core::wire::error::ProblemCode;
use pubsub_core::wire::history::History;
use pubsub_core::wire::selected::{
    PolledTopics, SubscribeTopics, SubscribedTopics, UnsubscribeTopics, UnsubscribedTopics,
};
use serde_json::Value;
use std::sync::LazyLock;
use utoipa::OpenApi;
use utoipa::openapi::{ObjectBuilder, Ref, RefOr, Schema, Type};

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Pubsub broker",
        description = "Publish, read and manage topics. Any broker serves any request.",
        contact(name = "The Pubsub maintainers"),
    ),
    servers((url = "/v1", description = "This broker, with the version prefix"), (url = "/", description = "This broker, without the \
        version prefix")),
    components(schemas(History, PolledTopics, SubscribeTopics, SubscribedTopics, UnsubscribeTopics, UnsubscribedTopics, PublishedMany, PublishedBatch))
)]
struct Api;

/// Returns the routes of the API, including those that serve its documentation.
pub(super) fn all_routes() -> Vec<Route> {
    let mut routes = super::routes::all();
    routes.push(route!(document => Nothing).local());
    routes.push(route!(page => Nothing).local());
    routes
}

static DOCUMENT: LazyLock<String> = LazyLock::new(|| {
    let routes = all_routes();
    let index = RouteIndex::new(&routes);
    let mut document = Api::openapi().merge_from(router(routes).into_openapi());
    answers::complete(&mut document, &index);
    complete_taken(&mut document);
    complete_commit(&mut document);
    complete_records(&mut document);
    complete_topic_patch(&mut document);
    document
        .to_pretty_json()
        .expect("a document of strings and numbers")
});

/// Adds the fields `paused` and `blocked` to the OpenAPI schema of the response to `POST /take`.
/// They cannot be added to the Rust type `Taken`, because that would break a released API.
fn complete_taken(document: &mut utoipa::openapi::OpenApi) {
    let taken = document
        .components
        .as_mut()
        .and_then(|components| components.schemas.get_mut("Taken"));
    if let Some(RefOr::T(Schema::Object(taken))) = taken {
        let about = "Present and true if the response has no records because the group is paused.";
        let paused = ObjectBuilder::new()
            .schema_type(Type::Boolean)
            .description(Some(about));
        taken.properties.insert("paused".to_owned(), paused.into());

        let blocked = RefOr::Ref(Ref::from_schema_name("Blocked"));
        taken.properties.insert("blocked".to_owned(), blocked);
    }
}

/// Adds `topic_id` to the schema of the body of `POST /commit`. The released type `CommitRequest`
/// cannot have it.
fn complete_commit(document: &mut utoipa::openapi::OpenApi) {
    let commit = document
        .components
        .as_mut()
        .and_then(|components| components.schemas.get_mut("CommitRequest"));
    if let Some(RefOr::T(Schema::Object(commit))) = commit {
        let about = "The topic's id, a UUID. The commit fails with TOPIC_NOT_FOUND if the topic \
            has since been deleted and recreated.";
        let id = ObjectBuilder::new()
            .schema_type(Type::String)
            .description(Some(about));
        commit.properties.insert("topic_id".to_owned(), id.into());
    }
}

/// Adds `json_null` to the schemas of all records, including those to publish.
fn complete_records(document: &mut utoipa::openapi::OpenApi) {
    let about =
        "Present and true if the value is the JSON `null`, and not missing as in a tombstone.";
    let schemas = &mut document.components.get_or_insert_default().schemas;
    for schema in schemas.values_mut() {
        if let RefOr::T(Schema::Object(record)) = schema
            && record.properties.contains_key("value_encoding")
        {
            let flag = ObjectBuilder::new()
                .schema_type(Type::Boolean)
                .description(Some(about));
            record
                .properties
                .insert("json_null".to_owned(), flag.into());
        }
    }
}

/// Keeps generated Go clients from sending `null` for the settings that a change leaves out, which
/// would reset them.
fn complete_topic_patch(document: &mut utoipa::openapi::OpenApi) {
    let schemas = &mut document.components.get_or_insert_default().schemas;
    let Some(RefOr::T(Schema::Object(patch))) = schemas.get_mut("AlterTopicRequest") else {
        return;
    };
    for setting in patch.properties.values_mut() {
        let extensions = match setting {
            RefOr::T(Schema::Object(schema)) => &mut schema.extensions,
            RefOr::T(Schema::Array(schema)) => &mut schema.extensions,
            RefOr::T(Schema::OneOf(schema)) => &mut schema.extensions,
            _ => continue,
        };
        *extensions = Some([("x-omitempty", true)].into_iter().collect());
    }
}

/// The inputs that one operation accepts.
#[derive(Debug)]
pub(crate) struct Operation {
    /// The path template, as in the router.
    pub(crate) path: String,
    pub(crate) method: Method,
    /// The names of the query parameters.
    pub(crate) parameters: Vec<String>,
    /// Names of the fields of a JSON body.
    pub(crate) fields: Vec<String>,
}

/// Returns every operation in the OpenAPI document.
pub(crate) fn operations() -> Vec<Operation> {
    let document: Value = serde_json::from_str(&DOCUMENT).expect("it was written as JSON");
    let members = |value: &Value| value.as_object().cloned().unwrap_or_default().into_iter();
    let names = |value: &Value| members(value).map(|(name, _)| name).collect::<Vec<_>>();
    let fields_of = |operation: &Value| {
        let schema = operation["requestBody"]["content"]["application/json"]["schema"].to_string();
        let types = schema
            .split("#/components/schemas/")
            .skip(1)
            .filter_map(|rest| rest.split('"').next());
        types
            .flat_map(|name| names(&document["components"]["schemas"][name]["properties"]))
            .collect()
    };
    let of_path = |(path, methods): (String, Value)| {
        let operations = members(&methods).filter_map(|(method, operation)| {
            let given = operation["parameters"]
                .as_array()
                .cloned()
                .unwrap_or_default();
            let query = given.iter().filter(|parameter| parameter["in"] == "query");
            let parameters = query
                .filter_map(|parameter| Some(parameter["name"].as_str()?.to_owned()))
                .collect();
            let method = method.to_ascii_uppercase().parse().ok()?;
            Some(Operation {
                path: path.clone(),
                method,
                parameters,
                fields: fields_of(&operation),
            })
        });
        operations.collect::<Vec<_>>()
    };
    members(&document["paths"]).flat_map(of_path).collect()
}

/// Describes the API (OpenAPI 3.1).
#[utoipa::path(get, path = "/openapi.json", tag = "operations", responses((status = 200, description = "This document")))]
pub(crate) async fn document() -> Response {
    (
        [(
            header::CONTENT_TYPE,
            HeaderValue::from_static("application/json"),
        )],
        DOCUMENT.as_str(),
    )
        .into_response()
}

/// Renders the API description as a web page.
#[utoipa::path(get, path = "/docs", tag = "operations", responses((status = 200, description = "A page", body = String, content_type = "text/html")))]
pub(crate) async fn page() -> Html<&'static str> {
    Html(PAGE.as_str())
}

/// The documentation page. It has an anchor for every error code, and the `type` field of an error
/// response links to that anchor.
static PAGE: LazyLock<String> = LazyLock::new(|| {
    let escaped = |text: &str| text.replace('&', "&amp;").replace('<', "&lt;");
    let row = |code: &ProblemCode| {
        let status = code.status();
        let about = escaped(code.about());
        format!(
            "<tr id=\"{code}\"><td>{status}</td><td><code>{code}</code></td><td>{about}</td></tr>\n"
        )
    };
    include_str!("docs.html").replace(
        "<!-- codes -->",
        &ProblemCode::ALL.iter().map(row).collect::<String>(),
    )
});

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use pubsub_core::wire::error::Problem;

    #[test]
    fn what_a_problem_gives_as_its_type_is_a_place_of_the_page() {
        for code in ProblemCode::ALL {
            let kind = Problem::of(*code, "").kind;
            let place = format!("<tr id=\"{}\">", kind.strip_prefix("/docs#").unwrap());
            let row = PAGE
                .split(&place)
                .nth(1)
                .unwrap_or_else(|| panic!("{kind} leads nowhere"));
            assert!(
                row.starts_with(&format!("<td>{}</td>", code.status())) && code.about().len() > 10,
                "{kind}"
            );
        }
    }

    #[test]
    fn the_document_names_its_version_and_contact() {
        let document: serde_json::Value = serde_json::from_str(&DOCUMENT).unwrap();
        assert!(document["openapi"].as_str().unwrap().starts_with("3.1"));
        assert_eq!(document["info"]["title"], "Pubsub broker");
        assert_eq!(
            document["info"]["contact"]["name"],
            "The Pubsub maintainers"
        );
    }

    /// Compares the OpenAPI document with the checked-in file `tests/golden/openapi.json`. To
    /// regenerate that file, run this test with `UPDATE_GOLDEN=1`. The file's diff then shows how
    /// the API changes for clients.
    #[test]
    fn the_document_is_the_one_that_was_agreed_on() {
        let golden = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/golden/openapi.json");
        let document = format!("{}\n", *DOCUMENT);
        if std::env::var_os("UPDATE_GOLDEN").is_some() {
            std::fs::write(golden, &document).unwrap();
        }
        let agreed = std::fs::read_to_string(golden).unwrap();
        let differs = agreed
            .lines()
            .zip(document.lines())
            .position(|(agreed, now)| agreed != now);
        assert_eq!(
            differs, None,
            "tests/golden/openapi.json differs from this line on"
        );
        assert_eq!(agreed.len(), document.len(), "tests/golden/openapi.json");
    }

    #[test]
    fn every_reference_in_the_document_is_defined() {
        let document: serde_json::Value = serde_json::from_str(&DOCUMENT).unwrap();
        let defined = document["components"]["schemas"].as_object().unwrap();
        let references = DOCUMENT
            .split("#/components/schemas/")
            .skip(1)
            .map(|rest| rest.split('"').next().unwrap());
        for name in references {
            assert!(defined.contains_key(name), "{name}");
        }
    }

    /// Generators name a function after each operation, and a Go type after its response.
    #[test]
    fn generated_names_do_not_clash() {
        let document: Value = serde_json::from_str(&DOCUMENT).unwrap();
        let schemas = document["components"]["schemas"].as_object().unwrap();
        let mut names: Vec<_> = schemas.keys().map(|name| name.to_lowercase()).collect();
        for item in document["paths"].as_object().unwrap().values() {
            for operation in item.as_object().unwrap().values() {
                let id = operation["operationId"].as_str().unwrap().replace('_', "");
                names.extend([format!("{id}response"), format!("{id}params")]);
            }
        }

        names.sort();
        assert_eq!(names.windows(2).find(|two| two[0] == two[1]), None);
    }

    #[test]
    fn problems_are_described_with_the_codes_that_are_sent() {
        let document: serde_json::Value = serde_json::from_str(&DOCUMENT).unwrap();
        let described = &document["components"]["schemas"]["ErrorCode"]["enum"];
        let sent: Vec<&str> = ProblemCode::ALL.iter().map(|code| code.as_str()).collect();
        assert_eq!(*described, serde_json::json!(sent));
    }

    #[test]
    fn a_publish_is_described_with_every_body_and_answer_that_it_has() {
        let document: serde_json::Value = serde_json::from_str(&DOCUMENT).unwrap();
        let publish = &document["paths"]["/topics/{topic}/publish"]["post"];
        let json = |holder: &serde_json::Value| {
            let schemas = holder["content"]["application/json"]["schema"]["anyOf"]
                .as_array()
                .unwrap();
            let name = |schema: &serde_json::Value| {
                schema["$ref"]
                    .as_str()
                    .unwrap()
                    .rsplit('/')
                    .next()
                    .unwrap()
                    .to_owned()
            };
            schemas.iter().map(name).collect::<Vec<_>>()
        };
        assert_eq!(
            json(&publish["requestBody"]),
            ["PublishRecord", "PublishMany"]
        );
        assert_eq!(
            json(&publish["responses"]["200"]),
            ["Published", "PublishedMany", "PublishedBatch"]
        );
        for media_type in ["application/octet-stream", "application/vnd.pubsub.batch"] {
            let bytes = &publish["requestBody"]["content"][media_type]["schema"];
            assert_eq!(
                *bytes,
                serde_json::json!({"type": "string", "format": "binary"}),
                "{media_type}"
            );
        }
    }

    #[test]
    fn the_page_needs_no_other_host() {
        let page = include_str!("docs.html");
        assert!(!page.contains("http://") && !page.contains("https://"));
    }
}
