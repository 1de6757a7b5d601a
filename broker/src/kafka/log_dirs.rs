//! `DescribeLogDirs`: reports the disk space that this broker's replicas use. Kafka UIs also send
//! this request to check whether the broker is online.

use super::{Begun, Conversation, deferred};
use crate::service::monitoring::{replica_sizes, volume_bytes};
use pubsub_core::kafka::Code;
use pubsub_core::kafka::admin::{self, LogDir};
use pubsub_core::kafka::codec::{Reader, Writer};
use std::collections::BTreeMap;

impl Conversation {
    /// Starts to handle a `DescribeLogDirs` request. The response has the sizes of this broker's
    /// replicas.
    pub(super) fn log_dirs(&self, request: &mut Reader<'_>, mut to: Writer, v: i16) -> Begun {
        let wanted = admin::describe_log_dirs(request)?;
        let wanted: Option<BTreeMap<String, Vec<i32>>> = wanted.map(|all| {
            all.into_iter()
                .map(|(name, of)| (name.to_owned(), of))
                .collect()
        });
        let (service, cx) = self.caller();
        Ok(deferred(async move {
            let sizes = replica_sizes(&service, &cx).await;
            let code = if sizes.is_ok() {
                Code::None
            } else {
                Code::KafkaStorageError
            };
            let mut topics: BTreeMap<String, Vec<(i32, u64)>> = BTreeMap::new();
            for (name, partition, bytes) in sizes.unwrap_or_default() {
                let name = name.to_string();
                let index = partition.cast_signed();
                if wanted
                    .as_ref()
                    .is_none_or(|all| all.get(&name).is_some_and(|of| of.contains(&index)))
                {
                    topics.entry(name).or_default().push((index, bytes));
                }
            }
            let topics = topics.into_iter().collect();
            let (total_bytes, free_bytes) = volume_bytes(&service);
            admin::log_dirs(
                &mut to,
                v,
                &LogDir {
                    code,
                    topics,
                    total_bytes,
                    free_bytes,
                },
            );
            to
        }))
    }
}
