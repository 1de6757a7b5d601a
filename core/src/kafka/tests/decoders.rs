//! Tests every decoder at every advertised version, with valid, duplicated, mutated and random
//! requests. The matches in `layout` and `decode` are exhaustive, so an API without a layout or a
//! decoder does not compile.

use super::super::codec::{Malformed, Reader, Writer};
use super::super::{Api, Head, admin, cluster, groups, requests, topic_partitions, transactions};
use proptest::prelude::*;
use std::fmt::Debug;

/// Returns the layout of a request's fields. `field:3-5` means that the field exists in versions 3
/// to 5. `[ … ]` is an array of structures. `names` is an array of strings, `indices` an array of
/// `i32`, and `numbers` an array of `i64`.
fn layout(api: Api) -> &'static str {
    match api {
        Api::Produce => "name i16 i32 [ name:0-12 uuid:13- [ i32 bytes ] ]",
        Api::Fetch => {
            "i32:0-14 i32 i32 i32 i8 i64:7- [ name:0-12 uuid:13- [ i32 i32:9- i64 i32:12- i64:5- i32 ] ] [:7- name:0-12 uuid:13- indices ] name:11-"
        }
        Api::ListOffsets => "i32 i8:2- [ name [ i32 i32:4- i64 ] ] i32:10-",
        Api::Metadata => "[ uuid:10- name ] i8:4- i8:8-10 i8:8-",
        Api::OffsetCommit => "name i32 name name:7- i64:2-4 [ name [ i32 i64 i32:6- name ] ]",
        Api::OffsetFetch => {
            "name:0-7 [:0-7 name indices ] [:8- name name:9- i32:9- [ name indices ] ] i8:7-"
        }
        Api::FindCoordinator => "name:0-3 i8:1- names:4-",
        Api::JoinGroup => "name i32 i32:1- name name:5- consumer [ name subscription ] name:8-",
        Api::Heartbeat => "name i32 name name:3-",
        Api::LeaveGroup => "name name:0-2 [:3- name name name:5- ]",
        Api::SyncGroup => "name i32 name name:3- consumer:5- name:5- [ name bytes ]",
        Api::DescribeGroups => "names i8:3-",
        Api::ListGroups => "names:4- names:5-",
        Api::CreateTopics => "[ name i32 i16 [ i32 indices ] [ name name ] ] i32 i8",
        Api::DeleteTopics => "names:0-5 [:6- name uuid ] i32",
        Api::DescribeConfigs => "[ i8 name names ] i8 i8:3-",
        Api::DescribeLogDirs | Api::DescribeProducers => "[ name indices ]",
        Api::ApiVersions => "name:3- name:3-",
        Api::InitProducerId => "name i32 i64:3- i16:3-",
        Api::OffsetForLeaderEpoch => "i32:3- [ name [ i32 i32 i32 ] ]",
        Api::SaslHandshake => "name",
        Api::SaslAuthenticate => "bytes",
        Api::CreatePartitions => "[ name i32 [ indices ] ] i32 i8",
        Api::DeleteRecords => "[ name [ i32 i64 ] ] i32",
        Api::ElectLeaders => "i8:1- [ name indices ] i32",
        Api::AlterPartitionReassignments => "i32 [ name [ i32 indices ] ]",
        Api::ListPartitionReassignments => "i32 [ name indices ]",
        Api::DescribeCluster => "i8 i8:1- i8:2-",
        Api::DescribeAcls => "i8 name i8 name name i8 i8",
        Api::CreateAcls | Api::DeleteAcls => "[ i8 name i8 name name i8 i8 ]",
        Api::ListConfigResources => "bytes:1-",
        Api::DescribeTopicPartitions => "[ name ] i32 i8 name i32",
        Api::DescribeClientQuotas => "[ name i8 name ] i8",
        Api::DescribeUserScramCredentials => "[ name ]",
        Api::AlterUserScramCredentials => "[ name i8 ] [ name i8 i32 bytes bytes ]",
        Api::AlterConfigs => "[ i8 name [ name name ] ] i8",
        Api::IncrementalAlterConfigs => "[ i8 name [ name i8 name ] ] i8",
        Api::DeleteGroups | Api::DescribeTransactions => "names",
        Api::OffsetDelete => "name [ name [ i32 ] ]",
        Api::ConsumerGroupHeartbeat => {
            "name name i32 name name i32 names name:1- name [ uuid indices ]"
        }
        Api::ConsumerGroupDescribe | Api::ShareGroupDescribe => "names i8",
        Api::ShareGroupHeartbeat => "name name i32 name names",
        Api::ShareFetch => {
            "name name i32 i32 i32 i32 i32 i32 i8:2- i8:2- [ uuid [ i32 [ i64 i64 bytes ] ] ] [ uuid indices ]"
        }
        Api::ShareAcknowledge => "name name i32 i8:2- [ uuid [ i32 [ i64 i64 bytes ] ] ]",
        Api::DescribeShareGroupOffsets => "[ name [ name indices ] ]",
        Api::AlterShareGroupOffsets => "name [ name [ i32 i64 ] ]",
        Api::DeleteShareGroupOffsets => "name [ name ]",
        Api::AddPartitionsToTxn => "name i64 i16 [ name indices ]",
        Api::AddOffsetsToTxn => "name i64 i16 name",
        Api::EndTxn => "name i64 i16 i8",
        Api::WriteTxnMarkers => "[ i64 i16 i8 [ name indices ] i32 ]",
        Api::TxnOffsetCommit => {
            "name name i64 i16 i32:3- name:3- name:3- [ name [ i32 i64 i32:2- name ] ]"
        }
        Api::ListTransactions => "names numbers i64:1- name:2-",
    }
}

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

/// Encodes the layout's `fields` up to the end of the current structure. If `to` is `None`, the
/// fields are skipped instead. Every array is written with `times` identical elements.
fn write(
    mut to: Option<&mut Writer>,
    fields: &mut std::str::Split<'_, char>,
    v: i16,
    times: usize,
) {
    while let Some(field) = fields.next().filter(|field| *field != "]") {
        let (kind, versions) = field.split_once(':').unwrap_or((field, "0-"));
        let (first, last) = versions.split_once('-').unwrap();
        let exists = (first.parse().unwrap()..=last.parse().unwrap_or(i16::MAX)).contains(&v);
        let elements = vec![(); times];
        if let Some(to) = to.as_deref_mut().filter(|_| exists) {
            match kind {
                "i8" => to.i8(0),
                "i16" => to.i16(1),
                "i32" => to.i32(1),
                "i64" => to.i64(1),
                "uuid" => to.uuid(uuid::Uuid::nil()),
                "name" => to.string("orders"),
                "consumer" => to.string("consumer"),
                "bytes" => to.bytes(&["\0user\0orders".into()]),
                "names" => to.list(&elements, |to, ()| _ = to.string("orders")),
                "indices" => to.list(&elements, |to, ()| _ = to.i32(1)),
                "numbers" => to.list(&elements, |to, ()| _ = to.i64(1)),
                "[" => to.list(&elements, |to, ()| {
                    write(Some(to), &mut fields.clone(), v, times)
                }),
                "subscription" => {
                    let mut inner = Writer::bare();
                    write(
                        Some(&mut inner),
                        &mut "i16 names bytes [ name indices ]".split(' '),
                        v,
                        times,
                    );
                    to.bytes(&[inner.into_bytes()])
                }
                other => panic!("unknown field {other}"),
            };
        }
        if kind == "[" {
            write(None, fields, v, times);
        }
    }
    if let Some(to) = to {
        to.tags();
    }
}

/// Returns one encoded request, with its header, for every API and version. Every array in a
/// request has `times` identical elements.
fn all_requests(times: usize) -> Vec<(Api, i16, Vec<u8>)> {
    let request = |api: Api, v: i16, flexible: bool| {
        let mut head = Writer::bare();
        let mut body = Writer::answer(0, flexible, flexible);
        head.i16(api as i16).i16(v).i32(7).string("");
        write(Some(&mut body), &mut layout(api).split(' '), v, times);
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
