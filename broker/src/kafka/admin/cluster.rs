//! DescribeCluster, DescribeAcls and DescribeUserScramCredentials.

use super::Refused;
use crate::auth::scram::ITERATIONS;
use crate::kafka::metadata::cluster_operations;
use crate::kafka::{Begun, Conversation, deferred};
use crate::service::admin::describe;
use crate::service::error::ServiceError;
use pubsub_core::kafka::Code;
use pubsub_core::kafka::cluster::acls::{self, Filter};
use pubsub_core::kafka::cluster::{Cluster, DescribeCluster, users};
use pubsub_core::kafka::codec::{Reader, Writer};

impl Conversation {
    pub(super) fn describe_cluster(
        &self,
        request: &mut Reader<'_>,
        mut to: Writer,
        v: i16,
    ) -> Begun {
        let request = DescribeCluster::read(request, v)?;
        let operations = request
            .include_operations
            .then(|| cluster_operations(&self.cx));
        let kafka = self.kafka.clone();
        Ok(deferred(async move {
            kafka.know_all().await;
            let (controller, brokers) = if let Some(node) = &kafka.outside {
                (node.id, vec![(node.clone(), false)])
            } else {
                let live = kafka.nodes(false);
                let listed = kafka.nodes(request.include_fenced);
                let brokers = listed
                    .into_iter()
                    .map(|(id, node)| (node, !live.contains_key(&id)));
                (kafka.controller_among(&live), brokers.collect())
            };
            let id = kafka
                .service
                .current_image()
                .map(|image| image.cluster_id.to_string())
                .unwrap_or_default();
            request.respond(
                &mut to,
                v,
                &Cluster {
                    id,
                    controller,
                    brokers,
                    operations,
                },
            );
            to
        }))
    }

    pub(super) fn describe_acls(&self, request: &mut Reader<'_>, mut to: Writer) -> Begun {
        let filter = Filter::read(request)?;
        let (service, cx) = self.caller();
        Ok(deferred(async move {
            let acls = match describe::grants(&service, &cx).await {
                // If authentication is off, respond with `SecurityDisabled`. Kafka's MirrorMaker 2
                // skips copying ACLs when it gets this error code.
                _ if !service.access().requires_token() => Err((
                    Code::SecurityDisabled,
                    "this cluster does not enforce grants".into(),
                )),
                Ok(grants) => filter.select(&grants),
                Err(error) => Err(grants_refused(&error)),
            };
            acls::respond(&mut to, acls);
            to
        }))
    }

    pub(super) fn describe_scram_users(&self, request: &mut Reader<'_>, mut to: Writer) -> Begun {
        let wanted = users::read_described(request)?;
        let (service, cx) = self.caller();
        Ok(deferred(async move {
            let iterations = ITERATIONS.get().cast_signed();
            match describe::grants(&service, &cx).await {
                Ok(grants) => users::describe(&mut to, &wanted, &grants, iterations),
                Err(error) => users::refuse_description(&mut to, &grants_refused(&error)),
            }
            to
        }))
    }
}

/// Returns the Kafka error code and message for a failure to list the grants.
fn grants_refused(error: &ServiceError) -> Refused {
    let code = match error.0.status {
        401 | 403 => Code::ClusterAuthorizationFailed,
        _ => Code::RequestTimedOut,
    };
    (code, error.0.detail.to_string().into())
}
