//! The routes from which the console loads its lists of topics and groups.

use crate::http::route::Route;
use crate::http::serve::{App, Call};
use crate::service::access::authorization::Requires;
use crate::service::error::ServiceResult;
use crate::service::monitoring::console::groups::{GroupRows, group_rows};
use crate::service::monitoring::console::topics::{TopicRows, topic_rows};
use axum::Json;
use axum::extract::State;

pub(super) fn routes() -> Vec<Route> {
    vec![
        Route::get("/ui/topics", topics, Requires::Token),
        Route::get("/ui/groups", groups, Requires::Token),
    ]
}

async fn topics(State(app): State<App>, call: Call) -> ServiceResult<Json<TopicRows>> {
    topic_rows(&app, &call.cx).await.map(Json)
}

async fn groups(State(app): State<App>, call: Call) -> ServiceResult<Json<GroupRows>> {
    let topic = call.query().text("topic").map(str::to_owned);
    group_rows(&app, &call.cx, topic.as_deref()).await.map(Json)
}
