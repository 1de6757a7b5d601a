//! Parses what users type into the console, with the grammar of the command-line tool.

use crate::http::route::Route;
use crate::http::serve::Call;
use crate::service::access::authorization::Requires;
use crate::service::error::{ServiceError, ServiceResult};
use axum::Json;
use jiff::tz::TimeZone;
use pubsub_core::amount;
use pubsub_core::grammar::Grammar;
use pubsub_core::peer::Start;
use pubsub_core::wire::error::ProblemCode;
use serde_json::{Value, json};

pub(super) fn routes() -> Vec<Route> {
    vec![Route::get("/ui/parse", parse, Requires::Token)]
}

async fn parse(call: Call) -> ServiceResult<Json<Value>> {
    let query = call.query();
    let parsed = if let Some(text) = query.text("duration") {
        let ms = amount::milliseconds_or_zero(text).map(Value::from);
        ms.ok_or("use a duration with a unit (d, h, m, s or ms), such as 7d or 1h30m".to_owned())
    } else if let Some(text) = query.text("size") {
        let bytes = amount::bytes(text).map(Value::from);
        bytes.ok_or("use a size in bytes, or with a unit, such as 512Mi or 20G".to_owned())
    } else {
        let zone = query.text("zone").and_then(|name| TimeZone::get(name).ok());
        let mut grammar = Grammar::new(crate::clock::trusted_ms(), zone);
        grammar.partitions = query
            .text("partitions")
            .and_then(|count| count.parse().ok());
        position(&grammar, query.text("position").unwrap_or_default())
    };
    parsed
        .map(Json)
        .map_err(|advice| ServiceError::new(ProblemCode::ValidationFailed, advice))
}

fn position(grammar: &Grammar, text: &str) -> Result<Value, String> {
    let position = grammar.position(text)?;
    let mut parsed = match grammar.has_passed(position.start)? {
        Start::Offset(offset) => json!({"offset": offset}),
        Start::Timestamp(ms) => json!({"ms": ms}),
        Start::Created(ms) => json!({"ms": ms, "by_created": true}),
        Start::Earliest | Start::Latest => json!({}),
    };
    parsed["from"] = position.start.to_string().into();
    if let Some(partition) = position.partition {
        parsed["partition"] = partition.into();
    }
    Ok(parsed)
}
