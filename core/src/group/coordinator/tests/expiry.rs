//! Tests for the deletion of abandoned groups.

use super::*;
use crate::group::records;
use crate::group::work::SettingsChange;
use crate::ids::{ClusterId, ControllerEpoch};

const LIMIT_MS: u64 = 800_000;
const STEP_MS: u64 = LIMIT_MS / 8;

struct Expiring {
    world: World,
    now: Mono,
}

impl Expiring {
    /// Returns a coordinator with one group that has committed and has no members.
    fn new(feature_level: u16) -> Self {
        let mut this = Self {
            world: World::default(),
            now: 0,
        };
        this.world.commit(0, None, None, 5).unwrap();
        this.fail_over(feature_level);
        this
    }

    fn fail_over(&mut self, feature_level: u16) {
        self.world.fail_over(self.now);
        self.world.groups.expire_after(self.now, LIMIT_MS);
        let mut image = Image::genesis(ClusterId(Uuid::nil()), ControllerEpoch(1), BTreeMap::new());
        image.feature_level = feature_level;
        self.world.step(self.now, Input::Metadata(Arc::new(image)));
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms / 1_000 {
            self.now += 1_000;
            self.world.step(self.now, Input::Tick);
        }
    }

    fn exists(&mut self) -> bool {
        self.world
            .ask(
                self.now,
                GroupRequest::Describe {
                    group: group(),
                    details: false,
                },
            )
            .is_ok()
    }
}

#[test]
fn an_idle_group_is_deleted_after_the_limit_even_if_it_is_looked_at() {
    let mut site = Expiring::new(8);
    for _ in 0..8 {
        site.run(STEP_MS);
        assert!(site.exists());
    }
    site.run(STEP_MS);
    assert!(!site.exists());
    assert_eq!(site.world.expired, [group()]);
    site.fail_over(8);
    assert_eq!(
        site.world.groups.snapshot(site.now),
        [records::of_epochs(0)]
    );
}

#[test]
fn idle_time_survives_failovers_and_snapshots_but_an_outage_does_not_count() {
    let mut site = Expiring::new(8);
    for round in 0..9 {
        site.now += 10 * LIMIT_MS;
        if round % 2 == 1 {
            site.world.log = site.world.groups.snapshot(site.now);
        }
        site.fail_over(8);
        assert!(site.exists(), "{round}");
        site.run(STEP_MS);
    }
    assert!(!site.exists());
}

#[test]
fn a_commit_resets_the_idle_time_also_while_expiry_is_disabled() {
    let mut site = Expiring::new(8);
    site.run(LIMIT_MS);
    site.world.fail_over(site.now);
    site.world.commit(site.now, None, None, 6).unwrap();
    site.fail_over(8);
    site.run(LIMIT_MS);
    assert_eq!(site.world.position(), 6);
}

#[test]
fn a_group_is_kept_while_it_has_a_member() {
    let mut site = Expiring::new(8);
    while site.now < 2 * LIMIT_MS {
        site.world.join(site.now, "a", 1).unwrap();
        site.run(1_000);
    }
    site.run(LIMIT_MS);
    assert!(site.exists());
    site.run(2 * STEP_MS);
    assert!(!site.exists(), "the member's session has timed out");
}

#[test]
fn a_work_queue_is_kept() {
    let mut site = Expiring::new(8);
    site.world.fail_over(0);
    let change = SettingsChange::default();
    site.world
        .ask(
            0,
            GroupRequest::Configure {
                group: group(),
                topic: TOPIC,
                change,
            },
        )
        .unwrap();
    site.fail_over(8);
    site.run(2 * LIMIT_MS);
    assert_eq!(site.world.position(), 5);
}

#[test]
fn nothing_expires_while_older_brokers_may_coordinate() {
    let mut site = Expiring::new(7);
    site.run(2 * LIMIT_MS);
    assert!(site.exists());
    assert_eq!(site.world.log.len(), 1);
}
