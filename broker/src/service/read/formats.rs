//! Chooses the formats in which a reader gets records.

use crate::service::Service;
use crate::service::error::ServiceResult;
use pubsub_core::feature::Feature;
use pubsub_core::ids::TopicId;
use pubsub_core::wire::formats::Formats;

/// Checks that a reader can get the formats that it requests.
///
/// # Errors
/// `UNSUPPORTED` while an older broker could serve the read, because its records have no marks.
pub(crate) async fn allow_formats(service: &Service, requested: Formats) -> ServiceResult<()> {
    if requested.value.is_none_or(|format| format.is_undeclared()) {
        return Ok(());
    }
    Box::pin(service.require_level(Feature::ValueFormats, "value_format")).await
}

/// Returns whether every broker understands the marks on Kafka values that are not strings.
pub(in crate::service) fn marks_all_scalars(service: &Service) -> bool {
    let image = service.current_image();
    image.is_some_and(|image| image.has(Feature::Release0_6))
}

/// Completes the formats that a stream requests with its topic's current ones.
pub(in crate::service) fn current_formats(
    service: &Service,
    topic: TopicId,
    requested: Formats,
) -> Formats {
    let image = service.current_image();
    let entry = image.as_ref().and_then(|image| image.topics.get(&topic));
    entry.map_or(requested, |entry| requested.or(entry.config.formats()))
}
