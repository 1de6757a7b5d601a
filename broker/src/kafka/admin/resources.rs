//! ListConfigResources: the topics, brokers and groups that the caller may see.

use crate::kafka::{Begun, Conversation, Kafka, deferred};
use crate::service::context::Context;
use crate::service::groups::members::admin::summaries;
use pubsub_core::kafka::Code;
use pubsub_core::kafka::admin::configs::{OF_BROKER, OF_GROUP, OF_TOPIC, resources};
use pubsub_core::kafka::codec::{Reader, Writer};

impl Conversation {
    pub(super) fn list_config_resources(
        &self,
        request: &mut Reader<'_>,
        mut to: Writer,
        v: i16,
    ) -> Begun {
        let kinds = resources::read(request, v)?;
        let kafka = self.kafka.clone();
        let cx = self.cx.clone();
        Ok(deferred(async move {
            let listing = async {
                let mut all = Vec::new();
                for kind in kinds {
                    let names = names(&kafka, &cx, kind).await?;
                    all.extend(names.into_iter().map(|name| (kind, name)));
                }
                Ok(all)
            };
            resources::respond(&mut to, v, listing.await);
            to
        }))
    }
}

async fn names(kafka: &Kafka, cx: &Context, kind: i8) -> Result<Vec<String>, Code> {
    match kind {
        OF_TOPIC => {
            let image = kafka.service.confirmed_image().await;
            let image = image.map_err(|_| Code::RequestTimedOut)?;
            let topics = cx.listed_topics(&image, false);
            Ok(topics.map(|(_, topic)| topic.name.to_string()).collect())
        }
        OF_BROKER => Ok(match &kafka.outside {
            Some(node) => vec![node.id.to_string()],
            None => kafka.nodes(false).keys().map(ToString::to_string).collect(),
        }),
        // Only share groups have settings.
        OF_GROUP => {
            let groups = summaries(&kafka.service, cx, true).await;
            let mut groups = groups.map_err(|_| Code::CoordinatorLoadInProgress)?;
            groups.retain(|(_, summary)| summary.as_ref().is_some_and(|it| it.is_share_group()));
            Ok(groups.into_iter().map(|(id, _)| id.to_string()).collect())
        }
        _ => Err(Code::UnsupportedVersion),
    }
}
