//! The members of share groups, and takes from some partitions.

use super::*;
use crate::group::kafka::{Profile, share};

fn ask(site: &mut Site, operation: share::Operation) -> Result<share::ShareReply, GroupError> {
    let request = crate::group::requests::share_group(group(), operation);
    request.decoder.decode(site.ask(request.envelope))
}

/// Sends a heartbeat, and returns the member's topics.
fn heartbeat(site: &mut Site, id: &str, topic: Option<&str>) -> Result<Vec<String>, GroupError> {
    let profile = Profile {
        id: name(id),
        client_id: String::new(),
        host: String::new(),
        assignor: String::new(),
    };
    let subscription = topic.map(|topic| share::Subscription {
        names: [topic.to_owned()].into(),
        ..share::Subscription::default()
    });
    match ask(site, share::Operation::Heartbeat(profile, subscription))? {
        share::ShareReply::Member(member) => Ok(member.subscription.names.into_iter().collect()),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_member_survives_failovers_but_not_its_session() {
    let mut site = Site::default();
    let subscribed = Ok(vec!["jobs".to_owned()]);
    assert_eq!(heartbeat(&mut site, "a", Some("jobs")), subscribed);

    site.fail_over();
    assert_eq!(heartbeat(&mut site, "a", None), subscribed);
    site.now += share::SESSION_MS;
    site.compact_and_fail_over();
    assert_eq!(heartbeat(&mut site, "a", None), subscribed);

    site.now += share::SESSION_MS;
    let expired = Err(GroupError::UnknownMember);
    assert_eq!(heartbeat(&mut site, "a", None), expired);
    site.fail_over();
    assert_eq!(heartbeat(&mut site, "a", None), expired);
}

#[test]
fn a_group_with_share_consumers_admits_no_consumer_and_cannot_be_deleted() {
    let mut site = Site::default();
    let delete = || GroupRequest::Delete { group: group() };
    heartbeat(&mut site, "a", Some("jobs")).unwrap();
    let joined = site.ask(join("b", 1, None, false));
    assert_eq!(joined, Err(GroupError::ShareGroup));
    assert_eq!(site.ask(delete()), Err(GroupError::NotEmpty));

    ask(&mut site, share::Operation::Leave(name("a"))).unwrap();
    assert!(site.exists());
    for request in [join("b", 1, None, false), commit(None, None, 0)] {
        assert_eq!(site.ask(request), Err(GroupError::ShareGroup));
    }
    assert_eq!(site.ask(delete()), Ok(GroupReply::Done));
    site.fail_over();
    assert!(!site.exists());

    site.ask(join("b", 1, None, false)).unwrap();
    let refused = heartbeat(&mut site, "a", Some("jobs"));
    assert_eq!(refused, Err(GroupError::ConsumerGroup));
}

#[test]
fn an_idle_consumer_group_does_not_become_a_share_group() {
    let mut site = Site::default();
    site.ask(commit(None, None, 2)).unwrap();
    site.fail_over();

    let refused = heartbeat(&mut site, "a", Some("jobs"));
    assert_eq!(refused, Err(GroupError::ConsumerGroup));
    for operation in [
        share::Operation::Start(vec![(id(0), None)]),
        share::Operation::Configure(Box::default()),
        share::Operation::DeleteQueues([id(0)].into()),
    ] {
        assert_eq!(ask(&mut site, operation), Err(GroupError::ConsumerGroup));
    }
    site.ask(commit(None, None, 3)).unwrap();

    // Queue settings declare that the offsets are those of a work queue.
    let configure = GroupRequest::Configure {
        group: group(),
        topic: id(0),
        change: SettingsChange::default(),
    };
    site.ask(configure).unwrap();
    heartbeat(&mut site, "a", Some("jobs")).unwrap();
}

#[test]
fn a_take_from_some_partitions_gets_them_in_turn_and_no_others() {
    let mut site = Site::default();
    site.ends[0] = 3;
    let candidates = vec![Candidate {
        topic: id(0),
        name: topic_name(0),
        partitions: 3,
        rank: 0,
        only: Some([0, 2].into()),
    }];
    let take = TakeAny {
        digest: 1,
        candidates: Some(candidates),
        take: Take {
            records_max: 1,
            wait_ms: 0,
            ..Take::default()
        },
    };

    let mut partitions = Vec::new();
    for _ in 0..7 {
        let ticket = site.send(request("other", Operation::Take(take.clone())));
        while site.read_one(|_| true) {}
        let taken = site.finish(ticket).worked.taken;
        partitions.extend(taken.iter().map(|(receipt, _)| receipt.partition));
    }
    assert_eq!(partitions, [0, 2, 0, 2, 0, 2]);
}

#[test]
fn the_sessions_at_different_brokers_share_a_rate_limit() {
    let mut site = with_ends([100, 0, 0, 0]);
    let change = SettingsChange {
        rate_limit: Some(2),
        ..SettingsChange::default()
    };
    site.configure("jobs.*", &[0], change);
    let start = |site: &mut Site, partition: u32| {
        let candidate = Candidate {
            topic: id(0),
            name: topic_name(0),
            partitions: 2,
            rank: 0,
            only: Some([partition].into()),
        };
        let take = TakeAny {
            digest: partition.into(),
            candidates: Some(vec![candidate]),
            take: Take {
                records_max: 1,
                wait_ms: 5_000,
                ..Take::default()
            },
        };
        site.send(request("jobs.*", Operation::Take(take)))
    };

    let mut sessions = [0, 1].map(|partition| (partition, start(&mut site, partition), 0));
    for _ in 0..100 {
        while site.read_one(|_| true) {}
        site.now += 100;
        site.step(Input::Tick);
        for (partition, ticket, served) in &mut sessions {
            if let Some(reply) = site.worked(*ticket) {
                *served += reply.worked.taken.len();
                *ticket = start(&mut site, *partition);
            }
        }
    }
    let served = sessions.map(|(.., served)| served);
    assert!(served.iter().all(|it| (9..=11).contains(it)), "{served:?}");
}
