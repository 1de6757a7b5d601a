//! Declares the fields of every Kafka request, and generates requests from that. The process tests
//! include this file too.

use super::{Api, Writer};
use std::str::Split;

/// Returns the layout of a request's fields. `field:3-5` means that the field exists in versions 3
/// to 5. `[ … ]` is an array of structures. `names` is an array of strings, `indices` an array of
/// `i32`, and `numbers` an array of `i64`.
pub(super) fn layout(api: Api) -> &'static str {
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

pub(super) struct Shape<'a> {
    pub(super) version: i16,
    /// Returns the length of an array from the number of words that follow it in its layout.
    pub(super) length: &'a dyn Fn(usize) -> usize,
    /// Whether the elements of an array have different names and numbers.
    pub(super) is_distinct: bool,
}

impl Shape<'_> {
    pub(super) fn write(&self, to: &mut Writer, api: Api) {
        self.structure(Some(to), &mut layout(api).split(' '), 0);
    }

    fn name(&self, index: usize) -> String {
        match self.is_distinct && index > 0 {
            true => format!("orders{index}"),
            false => "orders".to_owned(),
        }
    }

    fn number(&self, index: usize) -> i32 {
        if self.is_distinct { index as i32 } else { 1 }
    }

    /// Encodes `fields` up to the end of the current structure, which is element `index` of its
    /// array. If `to` is `None`, the fields are skipped instead.
    fn structure(&self, mut to: Option<&mut Writer>, fields: &mut Split<'_, char>, index: usize) {
        while let Some(field) = fields.next().filter(|field| *field != "]") {
            let (kind, versions) = field.split_once(':').unwrap_or((field, "0-"));
            let (first, last) = versions.split_once('-').unwrap();
            let versions = first.parse().unwrap()..=last.parse().unwrap_or(i16::MAX);
            if let Some(to) = to
                .as_deref_mut()
                .filter(|_| versions.contains(&self.version))
            {
                self.field(to, kind, fields, index);
            }
            if kind == "[" {
                self.structure(None, fields, 0);
            }
        }
        if let Some(to) = to {
            to.tags();
        }
    }

    fn field(&self, to: &mut Writer, kind: &str, rest: &Split<'_, char>, index: usize) {
        let all = || Vec::from_iter(0..(self.length)(rest.clone().count()));
        match kind {
            "i8" => to.i8(0),
            "i16" => to.i16(1),
            "i32" => to.i32(self.number(index)),
            "i64" => to.i64(1),
            "uuid" => to.uuid(uuid::Uuid::from_u128(
                (self.is_distinct as usize * index) as u128,
            )),
            "name" => to.string(&self.name(index)),
            "consumer" => to.string("consumer"),
            "bytes" => to.bytes(&["\0user\0orders".into()]),
            "names" => to.list(&all(), |to, index| _ = to.string(&self.name(*index))),
            "indices" => to.list(&all(), |to, index| _ = to.i32(self.number(*index))),
            "numbers" => to.list(&all(), |to, index| _ = to.i64(self.number(*index).into())),
            "[" => to.list(&all(), |to, index| {
                self.structure(Some(to), &mut rest.clone(), *index)
            }),
            "subscription" => {
                let mut inner = Writer::bare();
                let fields = &mut "i16 names bytes [ name indices ]".split(' ');
                self.structure(Some(&mut inner), fields, 0);
                to.bytes(&[inner.into_bytes()])
            }
            other => panic!("unknown field {other}"),
        };
    }
}
