//! Tests of when jobs are delivered: granted timeouts, snoozing, jitter and the rate limit.

use super::*;

fn snooze(receipts: &[Receipt], delay_ms: u64) -> Verdicts {
    Verdicts {
        snooze: receipts.to_vec(),
        snooze_ms: Some(delay_ms),
        ..Verdicts::default()
    }
}

#[test]
fn a_job_keeps_its_granted_timeout_when_the_setting_drops_and_the_coordinator_restarts() {
    let mut shop = shop(&[None]);
    let renew = shop.take_any(1);
    shop.configure(SettingsChange {
        ack_wait_ms: Some(1_000),
        ..SettingsChange::default()
    });

    for restart in [Shop::restart, Shop::restart_from_snapshot] {
        restart(&mut shop);
        shop.now += 29_000;
        shop.step(Input::Tick);
        assert_eq!(shop.jobs(None, 1)[0].state, JobState::InFlight);
        shop.report(Verdicts {
            renew: renew.clone(),
            ..Verdicts::default()
        });
    }

    shop.rest();
    let error = shop.jobs(None, 1).remove(0).last_error.unwrap();
    assert!(error.ends_with("within 30 s"), "{error}");
}

#[test]
fn a_timeout_names_the_time_that_the_worker_had() {
    let mut shop = shop(&[None]);
    let ack_wait = |ms| SettingsChange {
        ack_wait_ms: Some(ms),
        ..SettingsChange::default()
    };
    shop.configure(ack_wait(1_500));
    shop.take_any(1);
    shop.configure(ack_wait(600_000));

    shop.rest();
    let error = shop.jobs(None, 1).remove(0).last_error.unwrap();
    assert!(error.ends_with("within 1.5 s"), "{error}");
}

#[test]
fn a_snoozed_job_waits_holds_its_key_and_spends_no_attempt() {
    let mut shop = shop(&[Some(1), Some(1)]);
    shop.configure(SettingsChange {
        max_attempts: Some(1),
        ..SettingsChange::default()
    });
    let taken = shop.take_any(2);
    shop.report(snooze(&taken, 60_000));
    shop.report(snooze(&taken, 0));

    let saved = shop.groups.export(shop.now, |_| Some("t".to_owned()));
    let retry = &saved[0].retries[0];
    assert_eq!((retry.attempts, retry.wait_ms), (0, 60_000));

    shop.restart();
    shop.now += 59_000;
    assert_eq!(shop.take_any(2), []);
    shop.now += 1_000;
    let again = shop.take(2).unwrap().taken;
    assert_eq!((again.len(), again[0].0.offset, again[0].1), (1, 0, 1));
}

#[test]
fn jitter_spreads_retries_below_the_backoff() {
    let mut shop = shop(&[None; 100]);
    shop.configure(SettingsChange {
        backoff_initial_ms: Some(100_000),
        backoff_jitter_percent: Some(40),
        ..SettingsChange::default()
    });
    let mut taken = Vec::new();
    while taken.len() < 100 {
        taken.extend(shop.take_any(100));
    }
    shop.fail(taken, "busy", None);

    let jobs = shop.jobs(None, 100);
    let waits: BTreeSet<u64> = jobs.iter().filter_map(|job| job.wait_ms).collect();
    assert!(waits.len() > 90, "{waits:?}");
    assert!((60_000..62_000).contains(waits.first().unwrap()));
    assert!((98_000..=100_000).contains(waits.last().unwrap()));
}

#[test]
fn a_waiting_worker_is_served_when_the_rate_limit_allows() {
    let mut shop = shop(&[None]);
    shop.partitions = 2;
    shop.configure(SettingsChange {
        rate_limit: Some(1),
        rate_period_ms: Some(3_000),
        ..SettingsChange::default()
    });
    let first = shop.take_any(10);
    let began = shop.now;
    assert_eq!(first.len(), 1);

    let limited = shop.take(10).unwrap();
    assert_eq!(limited.waiting_for, Some(WaitingFor::OpenLimit));
    assert_eq!(limited.blocked.unwrap().cause, BlockedBy::RateLimit);

    let take = Take {
        records_max: 10,
        wait_ms: 5_000,
        ..Take::default()
    };
    let second = receipts(&shop.ask(Verdicts::default(), Some(take)).unwrap().unwrap());
    assert_eq!((second.len(), shop.now - began), (1, 2_900));

    shop.report(Verdicts {
        done: [first, second].concat(),
        ..Verdicts::default()
    });
    assert_eq!(shop.blocked_by(), None, "an empty queue is not limited");
}

#[test]
fn the_concurrency_limit_is_reported_only_while_it_holds_a_job_back() {
    let mut shop = shop(&[None, None]);
    shop.configure(SettingsChange {
        max_in_flight: Some(1),
        ..SettingsChange::default()
    });
    let done = shop.take_any(1);
    assert_eq!(shop.blocked_by(), Some(BlockedBy::MaxInFlight));

    shop.report(Verdicts {
        done,
        ..Verdicts::default()
    });
    assert_eq!(shop.take_offsets(), [1]);
    assert_eq!(shop.blocked_by(), None);
}

#[test]
fn a_delivery_keeps_its_own_timeout_through_renewals_and_failovers() {
    for (taken_ms, renewed_ms, expected_ms) in [
        (Some(2_000), None, 2_000),
        (Some(90_000), None, 90_000),
        (None, Some(2_000), 2_000),
        (Some(2_000), Some(50_000), 50_000),
    ] {
        let mut shop = shop(&[None]);
        let renew = shop.take_with(Take {
            ack_wait_ms: taken_ms,
            ..Take::default()
        });
        shop.restart();
        shop.report(Verdicts {
            renew,
            ack_wait_ms: renewed_ms,
            ..Verdicts::default()
        });
        shop.restart_from_snapshot();

        // The next delivery has the queue's timeout again.
        for timeout_ms in [expected_ms, shop.settings.ack_wait_ms] {
            for (pause_ms, state) in [(timeout_ms - 1, JobState::InFlight), (1, JobState::Waiting)]
            {
                shop.now += pause_ms;
                shop.step(Input::Tick);
                assert_eq!(shop.jobs(None, 1)[0].state, state);
            }
            shop.retry_now(None).unwrap();
            assert_eq!(shop.take_offsets(), [0]);
        }
    }
}

#[test]
fn a_renewal_of_a_released_or_finished_job_is_refused_if_it_chooses_a_timeout() {
    let mut shop = shop(&[None, None]);
    let taken = shop.take_any(2);
    shop.report(Verdicts {
        done: taken[..1].to_vec(),
        ..snooze(&taken[1..], 5_000)
    });

    for (ack_wait_ms, refused) in [(None, vec![]), (Some(60_000), taken.clone())] {
        let renewal = Verdicts {
            renew: taken.clone(),
            ack_wait_ms,
            ..Verdicts::default()
        };
        assert_eq!(shop.ask(renewal, None).unwrap().unwrap().refused, refused);
        assert_ne!(shop.jobs(None, 1)[0].state, JobState::InFlight);
    }
}

#[test]
fn a_new_coordinator_continues_the_rate_limit() {
    for restart in [Shop::restart, Shop::restart_from_snapshot] {
        let mut shop = shop(&[None; 3]);
        shop.set(r#"{"rate_limit": 1, "rate_period_ms": 3600000}"#);
        let taken = shop.take_any(3);
        assert_eq!(taken.len(), 1);
        shop.acknowledge(taken);

        restart(&mut shop);
        for _ in 0..5 {
            assert_eq!(shop.take_any(3), []);
            shop.now += 700_000;
            shop.restart();
        }
        shop.now += 101_000;
        assert_eq!(shop.take_any(3).len(), 1);
    }
}
