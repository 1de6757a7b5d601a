//! Completes the OpenAPI document with details that many routes share. These are the errors that
//! any route or any write can return, and the schemas of binary bodies.

use crate::http::route::RouteIndex;
use pubsub_core::limits::REQUEST_TIMEOUT_MS_MAX;
use pubsub_core::wire::client::BATCH_MEDIA_TYPE;
use pubsub_core::wire::error::{PROBLEM_JSON, ProblemCode};
use utoipa::openapi::path::{Operation, Parameter, ParameterBuilder, ParameterIn, PathItem};
use utoipa::openapi::schema::{
    AnyOfBuilder, KnownFormat, ObjectBuilder, Schema, SchemaFormat, Type,
};
use utoipa::openapi::security::{Http, HttpAuthScheme, SecurityRequirement, SecurityScheme};
use utoipa::openapi::{Content, ContentBuilder, OpenApi, Ref, RefOr, Required, ResponseBuilder};

const TOKEN_SCHEME: &str = "token";

/// Adds to each operation the errors and parameters that follow from its route and method.
pub(super) fn complete(openapi: &mut OpenApi, routes: &RouteIndex) {
    let bearer = SecurityScheme::Http(Http::new(HttpAuthScheme::Bearer));
    let components = openapi.components.get_or_insert_default();
    components.add_security_scheme(TOKEN_SCHEME, bearer);

    for (path, item) in &mut openapi.paths.paths {
        let route = routes.get(path);
        for operation in all(item) {
            if !route.is_public() {
                also(operation, ProblemCode::Unauthenticated);
                also(operation, ProblemCode::Forbidden);
                also(operation, ProblemCode::RateLimited);
                needs_token(operation);
            }
            if !route.is_local {
                also(operation, ProblemCode::Unavailable);
            }
            also(operation, ProblemCode::Internal);
            also(operation, ProblemCode::ValidationFailed);
            if route.selects_partition {
                also(operation, ProblemCode::PartitionNotFound);
            }
            describe_path(operation, path);
            name_media_type(operation);
            show_bytes(operation);
        }
        if let Some(operation) = item.get.as_mut().filter(|_| route.returns_records) {
            has_formats(operation);
        }
        for operation in changes(item) {
            if !route.is_local {
                also(operation, ProblemCode::OutcomeUnknown);
            }
            also(operation, ProblemCode::ForeignOrigin);
            if route.adds_to_tenant && operation.request_body.is_some() {
                also(operation, ProblemCode::QuotaExceeded);
            }
            if route.is_changed_by_controller {
                also(operation, ProblemCode::BrokerUnreachable);
                also(operation, ProblemCode::Overloaded);
                has_timeout(operation);
            }
            if route.checks_owner {
                also(operation, ProblemCode::TopicOwned);
                minds_owner(operation);
            }
            if operation.request_body.is_some() || !route.ignores_body {
                also(operation, ProblemCode::BodyTooLarge);
                also(operation, ProblemCode::UnsupportedMediaType);
            }
            if let Some(amend) = route.amend_changes {
                amend(operation);
            }
        }
    }
}

/// Adds descriptions of the path parameters that the handler does not document itself, and adds the
/// error for a topic that does not exist.
fn describe_path(operation: &mut Operation, path: &str) {
    let of_type = |kind| ObjectBuilder::new().schema_type(kind);
    let id = of_type(Type::Integer)
        .format(Some(SchemaFormat::KnownFormat(KnownFormat::Int32)))
        .minimum(Some(0));
    for (prefix, name, description, schema) in [
        ("/", "broker", "The broker's id", id),
        ("/", "group", "The group's name", of_type(Type::String)),
        ("/", "topic", "The topic's name", of_type(Type::String)),
        (
            "/topics/",
            "name",
            "The topic's name",
            of_type(Type::String),
        ),
    ] {
        if path.contains(&format!("{prefix}{{{name}}}")) {
            add_parameter(
                operation,
                ParameterIn::Path,
                name,
                description,
                schema.build(),
            );
        }
    }
    if path.contains("{topic}") || path.contains("/topics/{name}") {
        also(operation, ProblemCode::TopicNotFound);
    }
}

/// Sets the media type of error responses to `application/problem+json`.
fn name_media_type(operation: &mut Operation) {
    for (status, answer) in &mut operation.responses.responses {
        if let RefOr::T(answer) = answer
            && status.starts_with(['4', '5'])
            && let Some(content) = answer.content.shift_remove("application/json")
        {
            answer.content.insert(PROBLEM_JSON.to_owned(), content);
        }
    }
}

/// Declares binary bodies as binary strings. The derived schema would be an array of numbers.
fn show_bytes(operation: &mut Operation) {
    let format = SchemaFormat::KnownFormat(KnownFormat::Binary);
    let bytes = ObjectBuilder::new()
        .schema_type(Type::String)
        .format(Some(format))
        .build();
    for media_type in ["application/octet-stream", BATCH_MEDIA_TYPE] {
        let mut shown = Vec::new();
        if let Some(RefOr::T(body)) = &mut operation.request_body {
            shown.extend(body.content.get_mut(media_type));
        }
        for answer in operation.responses.responses.values_mut() {
            if let RefOr::T(answer) = answer {
                shown.extend(answer.content.get_mut(media_type));
            }
        }
        for content in shown {
            *content = RefOr::T(Content::new(Some(bytes.clone())));
        }
    }
}

/// Declares in the OpenAPI document that a publish request can contain either one record or
/// several, and that the response has a matching form. This is done here because the derive macro
/// allows only one schema per media type.
pub(in crate::http) fn one_or_many(operation: &mut Operation) {
    let any = |names: &[&str]| {
        let any = names.iter().fold(AnyOfBuilder::new(), |any, name| {
            any.item(Ref::from_schema_name(*name))
        });
        RefOr::T(Content::new(Some(Schema::AnyOf(any.build()))))
    };
    if let Some(RefOr::T(body)) = &mut operation.request_body
        && let Some(content) = body.content.get_mut("application/json")
    {
        *content = any(&["PublishRecord", "PublishMany"]);
    }
    if let Some(RefOr::T(answer)) = operation.responses.responses.get_mut("200")
        && let Some(content) = answer.content.get_mut("application/json")
    {
        *content = any(&["Published", "PublishedMany", "PublishedBatch"]);
    }
}

/// Adds a path parameter or an optional query parameter, unless it is described already.
fn add_parameter(
    operation: &mut Operation,
    place: ParameterIn,
    name: &str,
    description: &str,
    schema: impl Into<RefOr<Schema>>,
) {
    let parameters = operation.parameters.get_or_insert_default();
    let is_it = |parameter: &RefOr<Parameter>| match parameter {
        RefOr::T(parameter) => parameter.name == name,
        RefOr::Ref(_) => false,
    };
    if parameters.iter().any(is_it) {
        return;
    }
    let is_path = place == ParameterIn::Path;
    let parameter = ParameterBuilder::new()
        .name(name)
        .parameter_in(place)
        .required(if is_path {
            Required::True
        } else {
            Required::False
        })
        .description(Some(description))
        .schema(Some(schema))
        .build();
    let at = if is_path { 0 } else { parameters.len() };
    parameters.insert(at, RefOr::T(parameter));
}

/// The empty requirement stands for clusters without authentication.
fn needs_token(operation: &mut Operation) {
    let token = SecurityRequirement::new(TOKEN_SCHEME, Vec::<String>::new());
    operation.security = Some(vec![token, SecurityRequirement::default()]);
}

fn has_formats(operation: &mut Operation) {
    for (name, schema, description) in [
        (
            "value_format",
            "ValueFormat",
            "The format of the values, instead of the topic's",
        ),
        (
            "key_format",
            "KeyFormat",
            "The format of the keys, instead of the topic's",
        ),
    ] {
        let schema = Ref::from_schema_name(schema);
        add_parameter(operation, ParameterIn::Query, name, description, schema);
    }
}

fn minds_owner(operation: &mut Operation) {
    let description = "If set, the change is refused when the topic's `owner` has a different `uid`. The \
        owner is whatever manages the topic, such as a Kubernetes resource. A topic without an owner \
        passes this check";
    add_parameter(
        operation,
        ParameterIn::Query,
        "owner_uid",
        description,
        ObjectBuilder::new().schema_type(Type::String).build(),
    );
}

/// Describes `timeout_ms`, which every admin change has.
fn has_timeout(operation: &mut Operation) {
    let schema = ObjectBuilder::new()
        .schema_type(Type::Integer)
        .format(Some(SchemaFormat::KnownFormat(KnownFormat::Int64)))
        .minimum(Some(1))
        .maximum(Some(REQUEST_TIMEOUT_MS_MAX))
        .build();
    add_parameter(
        operation,
        ParameterIn::Query,
        "timeout_ms",
        "Timeout in milliseconds; default 10000",
        schema,
    );
}

fn changes(item: &mut PathItem) -> impl Iterator<Item = &mut Operation> {
    [
        &mut item.post,
        &mut item.put,
        &mut item.patch,
        &mut item.delete,
    ]
    .into_iter()
    .flatten()
}

fn all(item: &mut PathItem) -> impl Iterator<Item = &mut Operation> {
    [
        &mut item.get,
        &mut item.post,
        &mut item.put,
        &mut item.patch,
        &mut item.delete,
    ]
    .into_iter()
    .flatten()
}

/// Adds an error code to the description of the response that has the code's status.
fn also(operation: &mut Operation, code: ProblemCode) {
    let status = code.status();
    let code = code.as_str();
    let answers = &mut operation.responses.responses;
    match answers.get_mut(&status.to_string()) {
        Some(RefOr::T(answer)) => {
            let named = answer
                .description
                .split(|c: char| !c.is_ascii_uppercase() && c != '_');
            if !named.into_iter().any(|word| word == code) {
                answer.description = format!("{code}; {}", answer.description);
            }
        }
        Some(RefOr::Ref(_)) => {}
        None => {
            let content = ContentBuilder::new()
                .schema(Some(Ref::from_schema_name("Problem")))
                .build();
            let answer = ResponseBuilder::new()
                .description(code)
                .content(PROBLEM_JSON, content)
                .build();
            answers.insert(status.to_string(), RefOr::T(answer));
        }
    }
}
