//! Records the time of the last scheduled backup. Brokers export this time as a metric, for
//! alerting.

use super::Refusal;
use super::change::Change;
use super::image::{Image, Op};
use crate::feature::Feature;
use crate::ids::TopicId;

/// Returns the operation that records the time of a backup. The new time replaces the stored time
/// even if it is earlier. Otherwise a future time from a wrong clock could never be corrected.
pub(super) fn record(image: &Image, at_ms: i64) -> Result<Change, Refusal> {
    if !image.has(Feature::Backups) {
        let detail =
            "backups cannot be recorded yet: upgrade all brokers, then wait about ten minutes";
        return Err(Refusal::NotYet {
            detail: detail.to_owned(),
        });
    }
    Ok(Change {
        topic: TopicId(uuid::Uuid::nil()),
        ops: vec![Op::SetLastBackup { at_ms }],
    })
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::control::fixture::{self, done};

    #[test]
    fn a_backup_is_recorded_only_once_every_broker_can_read_it() {
        let mut image = fixture::image(3);
        assert!(matches!(record(&image, 5), Err(Refusal::NotYet { .. })));
        assert!(
            !serde_json::to_string(&image)
                .unwrap()
                .contains("last_backup")
        );
        image.feature_level = Feature::Backups.level();
        assert_eq!(
            done(&image, &record(&image, 5).unwrap().ops).last_backup_ms,
            Some(5)
        );
    }
}
