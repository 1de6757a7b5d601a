use pubsub_client::admin::Guard;
use pubsub_client::producer::{ProducerConfig, PublishError};
use pubsub_client::record::NewRecord;
use pubsub_client::wire::admin::TopicCreation;
use pubsub_client::{Client, json};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::new(&["http://127.0.0.1:8081", "http://127.0.0.1:8082"])?;
    let topic = TopicCreation::named("rust-orders")
        .with_partitions(Some(2))
        .with_replication_factor(Some(3));
    client.admin().ensure_topic(&topic, &Guard::default()).await?;

    // One record: its key determines the partition.
    let order = NewRecord::json(&json!({"item": "book", "count": 1}))?.key("customer-7");
    match client.producer("rust-orders").publish(&order).await {
        Ok(delivery) => println!("published at offset {}", delivery.placed.offset),
        Err(PublishError::Unknown(error)) => println!("outcome unknown: {error}"),
        Err(error) => return Err(error.into()),
    }

    // Many records: they are batched while the previous request is in flight.
    let batches = client.batch_producer("rust-orders", ProducerConfig::default());
    let mut tickets = Vec::new();
    for count in 2..=1_000 {
        tickets.push(batches.send(NewRecord::json(&json!({"item": "pen", "count": count}))?).await?);
    }
    for ticket in tickets {
        ticket.await?;
    }
    batches.close().await;
    println!("published 999 more");
    Ok(())
}
