#![allow(clippy::unwrap_used)]

use super::*;
use crate::control::{Command, Extras, check, fixture};
use crate::ids::TopicName;
use crate::wire::admin::TopicPatch;

const HOUR_MS: i64 = 3_600_000;

/// Applies pairs of `compact` and the tombstones' retention in hours, one every ten hours from hour
/// 10 on. Returns the hour until which tombstones may be gone just after the last change.
fn expired_hour(feature_level: u16, settings: &[(bool, i64)]) -> Option<i64> {
    let mut image = fixture::image(1);
    image.feature_level = feature_level;
    let mut image = fixture::done(&image, &[fixture::add_topic("a", 1, &[1])]);
    let id = *image.topics.keys().next().unwrap();

    let mut now_ms = 0;
    for (compact, hours) in settings {
        now_ms += 10 * HOUR_MS;
        let mut change = TopicPatch::default().with_compact(Some(*compact));
        let retention = Some((hours * HOUR_MS).to_string());
        change.kafka_settings = [("delete.retention.ms".to_owned(), retention)].into();
        let extras = Extras::from_settings(&mut change);
        let wanted = Box::new(Command::AlterTopic {
            name: TopicName::try_from("a").unwrap(),
            change,
            owner_uid: None,
            take_ownership: false,
            now_ms,
        });
        let altered = check(&image, &Command::WithExtras { extras, wanted });
        image.topics.insert(id, altered.unwrap().unwrap());
    }

    let expiry = Expiry::of(&image.topics[&id]);
    let hour = expiry.expired_ms(now_ms) / HOUR_MS;
    expiry.was_ever_compacted().then_some(hour)
}

#[test]
fn what_earlier_settings_may_have_removed_stays_expired() {
    let level = Feature::EarlierExpiry.level();
    for (settings, hour) in [
        (&[(true, 2)][..], Some(9)),
        (&[(true, 24), (true, 2)], Some(19)),
        (&[(true, 2), (true, 24)], Some(19)),
        (&[(true, 2), (true, 48), (true, 96)], Some(19)),
        (&[(true, 2), (false, 2), (false, 48)], Some(19)),
        (&[(false, 2), (true, 24)], Some(8)),
        (&[(false, 2), (false, 24)], None),
    ] {
        assert_eq!(expired_hour(level, settings), hour, "{settings:?}");
    }
}

#[test]
fn a_read_is_outdated_only_if_a_later_tombstone_may_be_gone() {
    for (is_compacted, earlier_ms, newest_outdated_ms) in [
        (true, None, Some(90)),
        (true, Some(95), Some(95)),
        (true, Some(50), Some(90)),
        (false, Some(50), Some(50)),
        (false, None, None),
    ] {
        let expiry = Expiry {
            is_compacted,
            safe_age_ms: 10,
            earlier_ms,
        };
        let outdated = (0..=100).rfind(|read_ms| expiry.outdates(*read_ms, 100));
        assert_eq!(outdated, newest_outdated_ms, "{expiry:?}");
    }
}

#[test]
fn below_the_feature_level_only_the_current_settings_count() {
    let level = Feature::EarlierExpiry.level() - 1;
    assert_eq!(expired_hour(level, &[(true, 2), (true, 24)]), Some(8));
}
