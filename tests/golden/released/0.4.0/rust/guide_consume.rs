use pubsub_client::consumer::{ConsumeError, ConsumerConfig};
use pubsub_client::{Client, Value, serde_json};
use std::pin::pin;

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::new(&["http://127.0.0.1:8081", "http://127.0.0.1:8082"])?;
    let mut worker = client.consumer(ConsumerConfig::worker("rust-orders", "billing")).await?;
    let mut stopped = pin!(tokio::signal::ctrl_c());
    loop {
        let batch = tokio::select! {
            batch = worker.poll() => batch?,
            _ = &mut stopped => break,
        };
        for record in &batch.records {
            let order: Value = serde_json::from_str(record.value.get())?;
            if order["item"] == "book" {
                println!("a book for {}", record.key.as_deref().unwrap_or("nobody"));
            }
        }
        match worker.commit().await {
            Ok(()) => {}
            Err(ConsumeError::Fenced { partition }) => {
                println!("partition {partition} was reassigned; these records will be redelivered");
            }
            Err(error) => return Err(error.into()),
        }
    }
    // Lets other members take over immediately.
    worker.leave().await?;
    Ok(())
}
