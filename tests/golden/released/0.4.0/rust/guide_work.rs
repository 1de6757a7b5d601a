use pubsub_client::work::{TakenRecord, WorkConfig};
use pubsub_client::{Client, Value, serde_json};

#[tokio::main]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let client = Client::new(&["http://127.0.0.1:8081", "http://127.0.0.1:8082"])?;
    let config = WorkConfig { at_once: 8, ..WorkConfig::new("rust-orders", "mailers") };
    let handler = async |taken: TakenRecord| {
        let order: Value = serde_json::from_str(taken.record.value.get())?;
        if order["item"] == "book" {
            println!("a mail about a book, attempt {}", taken.attempt);
            if taken.attempt == 1 {
                return Err("the mail server is busy".into());
            }
        }
        Ok(())
    };
    client.worker(config)?.run(tokio::signal::ctrl_c(), handler).await?;
    Ok(())
}
