//! Tests of keys that take turns, and of the limit per key.

use super::*;

#[test]
fn one_worker_that_is_never_idle_serves_the_keys_in_turn() {
    for ordered in [true, false] {
        let mut shop = shop(&[[Some(1); 5_000], [None; 5_000], [Some(2); 5_000]].concat());
        shop.set(&format!(r#"{{"fair": true, "ordered": {ordered}}}"#));

        let mut served = [0; 3];
        for _ in 0..30 {
            let taken = shop.take_any(1);
            served[usize::try_from(taken[0].offset).unwrap() / 5_000] += 1;
            shop.acknowledge(taken);
        }
        assert!(served.iter().all(|count| *count >= 9), "{served:?}");
    }
}

#[test]
fn a_slow_key_does_not_get_the_workers_of_another_partition() {
    let mut shop = shop(&[Some(1); 100]);
    shop.partitions = 4;
    shop.set(r#"{"fair": true, "ordered": false}"#);

    let mut slow = 0;
    for _ in 0..20 {
        let taken = shop.take_any(1);
        match taken[0].partition {
            0 => slow += 1,
            _ => shop.acknowledge(taken),
        }
    }
    assert_eq!(slow, 1);
}

#[test]
fn the_limit_per_key_covers_retries_and_outlasts_a_failover() {
    let mut shop = shop(&[Some(1), Some(1), Some(1), Some(1), Some(2)]);
    shop.set(r#"{"max_in_flight_per_key": 2, "ordered": false}"#);
    let first = shop.take_any(2);
    shop.fail(first, "busy", Some(1_000));
    let later = shop.take_any(2);
    assert_eq!(shop.take_offsets(), [4]);

    shop.now += 1_000;
    shop.restart();
    assert_eq!(shop.take_any(10), []);
    shop.acknowledge(later[..1].to_vec());
    assert_eq!(shop.take_offsets(), [0]);
}

#[test]
fn a_key_that_is_alone_in_its_partition_gets_no_more_turns_than_the_others() {
    for (ordered, records_max) in [(true, 1), (false, 1), (false, 7)] {
        let keys: Vec<Option<u64>> = (0..1_900).map(|offset| Some(1 + offset % 19)).collect();
        let mut shop = shop(&keys);
        shop.partitions = 2;
        shop.second_key = Some(20);
        shop.set(&format!(
            r#"{{"fair": true, "ordered": {ordered}, "rate_limit": 100}}"#
        ));

        let mut served = [0; 20];
        while served.iter().sum::<u32>() < 200 {
            let taken = shop.take_with(Take {
                records_max,
                wait_ms: 1_000,
                ..Take::default()
            });
            for receipt in &taken {
                let key = match receipt.partition {
                    0 => usize::try_from(receipt.offset % 19).unwrap(),
                    _ => 19,
                };
                served[key] += 1;
            }
            shop.acknowledge(taken);
        }
        assert!(served.iter().all(|it| (9..=11).contains(it)), "{served:?}");
    }
}
