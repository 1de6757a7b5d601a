//! Request and response bodies for creating many topics at once.

// This import exists only for rustdoc. The doc comments below, which also generate the OpenAPI
// document, link to the deprecated type by this name.
#[cfg(doc)]
#[allow(deprecated)]
use super::CreateTopicsRequest;
use super::{TopicCreated, TopicCreation};
use crate::wire::error::Problem;
use serde::{Deserialize, Serialize};

/// Body of `POST /admin/topics:batch`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema), schema(as = CreateTopicsRequest))]
#[non_exhaustive]
pub struct TopicCreations {
    /// The topics to create, at most 1,000. Each succeeds or fails independently.
    pub topics: Vec<TopicCreation>,
}

/// Response to `POST /admin/topics:batch`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TopicsCreated {
    /// One result per topic, in request order.
    pub results: Vec<TopicResult>,
}

/// The result for one topic of a [`CreateTopicsRequest`]: either the topic or an error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TopicResult {
    /// Its name, as it was given.
    pub topic: String,
    /// The HTTP status that a request for only this topic would have returned.
    pub status: u16,
    /// On success, the same response as from `POST /admin/topics`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub done: Option<TopicCreated>,
    /// On failure, why the topic was not created.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub problem: Option<Problem>,
}
