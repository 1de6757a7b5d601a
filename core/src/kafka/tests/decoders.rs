//! Tests every decoder at every advertised version, with valid, duplicated, mutated and random
//! requests. The matches in `layouts` and `decode` are exhaustive, so an API without a layout or a
//! decoder does not compile.

use super::super::codec::{Malformed, Reader, Writer};
use super::super::{Api, Head, admin, cluster, groups, requests, topic_partitions, transactions};
use super::layouts::Shape;
use proptest::prelude::*;
use std::fmt::Debug;

/// Decodes a request as the broker does, and returns the decoded data as text.
fn decode(api: Api, from: &mut Reader<'_>, v: i16) -> Result<String, Malformed> {
    fn text(decoded: impl Debug) -> String {
        format!("{decoded:?}")
    }
    match api {
        Api::Produce => requests::Produce::read(from, v).map(text),
        Api::Fetch => requests::Fetch::read(from, v).map(text),
        Api::ListOffsets => requests::list_offsets(from, v).map(text),
        Api::Metadata => requests::metadata(from, v).map(text),
        Api::OffsetCommit => groups::offsets::commit(from, v).map(text),
        Api::OffsetFetch => groups::offsets::fetch(from, v).map(text),
        Api::FindCoordinator => groups::FindCoordinator::read(from, v).map(text),
        Api::JoinGroup => groups::JoinGroup::read(from, v)?.subscription().map(text),
        Api::Heartbeat => groups::Member::read(from).map(text),
        Api::SyncGroup => groups::SyncGroup::read(from, v).map(text),
        Api::LeaveGroup => groups::leave_group(from, v).map(text),
        Api::DescribeGroups
        | Api::DeleteGroups
        | Api::ConsumerGroupDescribe
        | Api::ShareGroupDescribe
        | Api::DescribeTransactions => groups::describe::names(from).map(text),
        Api::ListGroups => {
            groups::describe::Filter::read(from, v).map(|read| text((read, "orders")))
        }
        Api::OffsetDelete => groups::offsets::delete(from).map(text),
        Api::ConsumerGroupHeartbeat => groups::consumer::Heartbeat::read(from, v).map(text),
        Api::ShareGroupHeartbeat => groups::share::Heartbeat::read(from).map(text),
        // Repeated acknowledgements do not make the response larger.
        Api::ShareFetch => {
            groups::share::fetch(from, v).map(|read| text((read.group, read.partitions.len())))
        }
        Api::ShareAcknowledge => groups::share::acknowledge(from, v)
            .map(|read| text((read.group, read.partitions.len()))),
        Api::DescribeShareGroupOffsets => groups::share::admin::describe_offsets(from).map(text),
        Api::AlterShareGroupOffsets => groups::share::admin::alter_offsets(from).map(text),
        Api::DeleteShareGroupOffsets => groups::share::admin::delete_offsets(from).map(text),
        // For CreateTopics and DescribeConfigs, return only the topic or resource names. Duplicates
        // in their nested lists, such as setting names, do not make the response larger, so the
        // tests need not check those lists.
        Api::CreateTopics => Ok(admin::create_topics(from)?
            .0
            .iter()
            .map(|topic| text(topic.name))
            .collect()),
        Api::DeleteTopics => admin::delete_topics(from, v).map(text),
        Api::DescribeConfigs => Ok(admin::configs::describe_configs(from)?
            .0
            .iter()
            .map(|(resource, _names)| text(resource))
            .collect()),
        Api::AlterConfigs => admin::configs::alter_configs(from, false).map(text),
        Api::IncrementalAlterConfigs => admin::configs::alter_configs(from, true).map(text),
        Api::CreatePartitions => cluster::CreatePartitions::read(from).map(text),
        Api::DeleteRecords => cluster::DeleteRecords::read(from).map(text),
        Api::ElectLeaders => cluster::ElectLeaders::read(from, v).map(text),
        Api::AlterPartitionReassignments => cluster::AlterReassignments::read(from).map(|read| {
            read.topics
                .iter()
                .map(|(name, partitions)| text((name, partitions.len())))
                .collect()
        }),
        Api::ListPartitionReassignments => cluster::list_reassignments(from).map(text),
        Api::DescribeCluster => {
            cluster::DescribeCluster::read(from, v).map(|read| text((read, "orders")))
        }
        Api::DescribeAcls => cluster::acls::Filter::read(from).map(text),
        // The protocol requires a result for each entry, even a repeated one.
        Api::CreateAcls | Api::DeleteAcls => {
            cluster::acls::read_changes(from).map(|all| text(all.first()))
        }
        Api::ListConfigResources => {
            admin::configs::resources::read(from, v).map(|read| text((read, "orders")))
        }
        Api::DescribeTopicPartitions => {
            topic_partitions::DescribeTopicPartitions::read(from).map(text)
        }
        Api::DescribeUserScramCredentials => cluster::users::read_described(from).map(text),
        Api::AlterUserScramCredentials => cluster::users::read_altered(from).map(text),
        Api::DescribeLogDirs => admin::describe_log_dirs(from).map(text),
        Api::InitProducerId => transactions::InitProducerId::read(from, v).map(text),
        Api::AddPartitionsToTxn => transactions::add_partitions(from).map(text),
        Api::AddOffsetsToTxn => transactions::add_offsets(from).map(text),
        Api::EndTxn => transactions::end(from).map(text),
        Api::TxnOffsetCommit => transactions::commit_offsets(from, v).map(text),
        Api::WriteTxnMarkers => transactions::admin::write_markers(from).map(text),
        Api::DescribeProducers => transactions::admin::describe_producers(from).map(text),
        Api::ListTransactions => transactions::admin::ListTransactions::read(from, v).map(text),
        Api::OffsetForLeaderEpoch => requests::epoch_ends(from, v).map(text),
        Api::SaslHandshake => requests::sasl_handshake(from).map(text),
        Api::SaslAuthenticate => requests::sasl_message(from)
            .map(requests::token_in)
            .map(text),
        // The broker does not read the body of these requests, so there is nothing to decode.
        // Return `orders`, because a test expects every decoded request to contain that name.
        Api::ApiVersions | Api::DescribeClientQuotas => Ok(text("orders")),
    }
}

/// Returns one encoded request, with its header, for every API and version. Every array in a
/// request has `times` identical elements.
fn all_requests(times: usize) -> Vec<(Api, i16, Vec<u8>)> {
    let request = |api: Api, v: i16, flexible: bool| {
        let mut head = Writer::bare();
        let mut body = Writer::answer(0, flexible, flexible);
        head.i16(api as i16).i16(v).i32(7).string("");
        let shape = Shape {
            version: v,
            length: &|_| times,
            is_distinct: false,
        };
        shape.write(&mut body, api);
        (
            api,
            v,
            [&head.into_bytes()[..], &body.finish()[8..]].concat(),
        )
    };
    let versions = |(api, oldest, newest, flexible): (Api, i16, i16, i16)| {
        (oldest..=newest).map(move |v| request(api, v, v >= flexible))
    };
    Api::ALL.into_iter().flat_map(versions).collect()
}

/// The header size of the generated test requests in bytes, excluding tagged fields.
const HEAD: usize = 10;

fn read(frame: &[u8]) -> Option<String> {
    let (head, mut rest) = Head::read(frame).ok()?;
    decode(head.api, &mut rest, head.version).ok()
}

#[test]
fn every_version_of_every_api_is_decoded() {
    for (api, v, frame) in all_requests(1) {
        assert!(
            read(&frame).is_some_and(|text| text.contains("orders")),
            "{api:?} {v}: {:?}",
            read(&frame)
        );
    }
}

#[test]
fn repeats_add_nothing_to_any_request() {
    for ((api, v, twice), (.., often)) in all_requests(2).into_iter().zip(all_requests(20)) {
        assert_eq!(read(&twice), read(&often), "{api:?} {v}");
        assert_eq!(read(&often).is_none(), api == Api::Produce, "{api:?} {v}");
    }
}

#[test]
fn every_truncation_and_changed_byte_is_decoded_or_refused() {
    for (api, v, frame) in all_requests(1) {
        let whole = read(&frame);
        for at in 0..frame.len() {
            let cut = read(&frame[..at]);
            assert!(
                cut.is_none() || cut == whole,
                "{api:?} {v} cut at {at}: {cut:?}"
            );
            for byte in [0, 1, 2, 0x7f, 0x80, 0xff] {
                let mut changed = frame.clone();
                changed[at] = byte;
                assert_bounded(&changed);
            }
        }
    }
}

#[test]
fn a_topic_that_cannot_exist_is_malformed_where_each_partition_gets_a_result() {
    let decoded = |name: &str, partitions: i32| {
        let mut to = Writer::bare();
        to.i32(-1)
            .i32(1)
            .string(name)
            .list(&Vec::from_iter(0..partitions), |to, index| {
                _ = to.i32(*index).i64(-1)
            });
        decode(
            Api::ListOffsets,
            &mut Reader::new(&to.into_bytes(), false),
            1,
        )
        .is_ok()
    };
    assert!(decoded(&"n".repeat(249), 1_000));
    assert!(!decoded(&"n".repeat(250), 1));
    assert!(!decoded("n", 1_001));
}

#[test]
fn a_token_is_found_in_both_forms() {
    let token = |message: &'static str| {
        let mut to = Writer::bare();
        to.bytes(&[message.into()]);
        requests::sasl_message(&mut Reader::new(&to.into_bytes(), false))
            .map(requests::token_in)
            .unwrap()
            .map(str::to_owned)
    };
    assert_eq!(token("\0anybody\0pst_abc").as_deref(), Some("pst_abc"));
    assert_eq!(
        token("n,,\x01auth=Bearer a.b.c\x01\x01").as_deref(),
        Some("a.b.c")
    );
    assert_eq!(token("pst_abc"), None);
}

/// Checks that decoding does not panic, and that the size of its result is proportional to the size
/// of the request.
fn assert_bounded(frame: &[u8]) {
    assert!(
        read(frame).unwrap_or_default().len() <= 200 + 20 * frame.len(),
        "{frame:?}"
    );
}

/// Generates random bytes, biased towards the values that matter for lengths and counts.
fn bytes(most: usize) -> impl Strategy<Value = Vec<u8>> {
    prop::collection::vec(
        prop_oneof![3 => 0..4_u8, 1 => Just(0xff), 1 => any::<u8>()],
        0..most,
    )
}

proptest! {
    #[test]
    fn random_bytes_are_decoded_or_refused(body in bytes(200)) {
        for (.., frame) in all_requests(0) {
            assert_bounded(&[&frame[..HEAD], &body].concat());
        }
    }

    #[test]
    fn mutated_requests_are_decoded_or_refused(
        times in 1..3_usize,
        edits in prop::collection::vec((any::<prop::sample::Index>(), 0..6_usize, bytes(6)), 1..4),
    ) {
        for (.., mut frame) in all_requests(times) {
            for (at, removed, inserted) in &edits {
                let at = HEAD + at.index(frame.len() - HEAD + 1);
                frame.splice(at..frame.len().min(at + removed), inserted.iter().copied());
            }
            assert_bounded(&frame);
        }
    }
}
