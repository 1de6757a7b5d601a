//! The controller's part in [`crate::loss`]: it records the leaders' reports.

use super::image::Op;
use crate::loss::Loss;
use crate::peer::messages::AlterIsr;

/// Adds the log end that a leader has reported to `op`, which accepts its `request` in the image of
/// this `version`.
pub(super) fn record(mut op: Op, request: &AlterIsr, version: u64) -> Op {
    if let Op::SetPartition { entry, .. } = &mut op
        && entry.losses.is_suspected()
        && let Some(end) = request.log_end
    {
        entry.losses.record(Loss {
            end,
            epoch: request.leader_epoch,
            version,
        });
    }
    op
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::control::fixture::{self, b, done, wish, without};
    use crate::control::image::Image;
    use crate::control::{Command, elect, policy};
    use crate::feature::Feature;
    use crate::ids::ControllerEpoch;
    use crate::loss::Losses;
    use crate::rules::Rules;

    fn with_topic(feature_level: u16) -> Image {
        let image = Image {
            feature_level,
            ..fixture::image(3)
        };
        done(&image, &[fixture::add_topic("a", 1, &[1, 2])])
    }

    /// Leaves alive only the replica that is out of sync.
    fn without_leader(image: &Image) -> Image {
        let image = without(&without(image, &[2]), &[1]);
        done(&image, &[policy::unfence(&image, b(2)).unwrap()])
    }

    fn elected_uncleanly(image: &Image) -> Image {
        let image = without_leader(image);
        let elect = Command::Elect {
            name: "a".try_into().unwrap(),
            partition: None,
            broker: None,
            unclean: true,
        };
        done(&image, &policy::command(&image, &elect).unwrap().ops)
    }

    fn losses_of(image: &Image) -> &Losses {
        &image.partitions().next().unwrap().2.losses
    }

    fn reported(image: &Image, log_end: u64) -> Image {
        let request = AlterIsr {
            log_end: Some(log_end),
            ..wish(image, &[2])
        };
        let op = policy::alter_isr(image, &request, Rules::default()).unwrap();
        done(image, &[record(op, &request, image.at.version + 1)])
    }

    #[test]
    fn only_the_first_report_after_an_unclean_election_is_recorded() {
        let elected = elected_uncleanly(&with_topic(Feature::Release0_6.level()));
        assert!(losses_of(&elected).is_suspected());

        let recorded = reported(&elected, 7);
        assert_eq!(losses_of(&recorded).end_since(elected.at.version), Some(7));
        assert_eq!(recorded.last_loss, recorded.at.version);
        assert_eq!(losses_of(&reported(&recorded, 3)), losses_of(&recorded));
    }

    #[test]
    fn an_election_by_the_topics_setting_suspects_a_loss() {
        let image = without_leader(&with_topic(Feature::Release0_6.level()));
        let (id, topic) = image.topics.first_key_value().unwrap();
        let mut config = topic.config.clone();
        config.unclean_election = true;
        let image = done(&image, &[Op::SetTopicConfig { id: *id, config }]);

        let elected = done(&image, &elect::by_setting(&image, &[b(1)].into()));
        assert!(losses_of(&elected).is_suspected());
    }

    #[test]
    fn a_recovery_suspects_even_the_logs_of_in_sync_replicas() {
        let image = with_topic(Feature::Release0_6.level());
        let recovered = image.with_only_voter(fixture::voter(2), ControllerEpoch(9), 100);
        assert!(losses_of(&recovered).is_suspected());
    }

    #[test]
    fn nothing_is_stored_that_older_brokers_would_drop() {
        let elected = elected_uncleanly(&with_topic(Feature::Release0_6.level() - 1));
        assert!(losses_of(&elected).is_empty());
    }
}
