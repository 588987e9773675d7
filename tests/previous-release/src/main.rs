//! The service `shop` with the consumer `mails`: `outbox-previous-release DATABASE_URL NATS_URL`.

mod mails;

use outbox::{BoxError, Bus, JetStream, StreamSpec, handlers};

#[tokio::main]
async fn main() -> Result<(), BoxError> {
    outbox::listen_for_signals();
    let [_, database, nats] = &Vec::from_iter(std::env::args())[..] else {
        return Err("expected the URLs of the database and of NATS".into());
    };
    let db = sea_orm::Database::connect(database).await?;
    let bus = Bus::new("shop", db.clone());
    bus.migrate().await?;
    let broker = JetStream::builder().stream(StreamSpec::new("SHOP", ["shop.>"])).connect(nats).await?;
    let running = bus.runtime().broker(broker).state(db).consumer(handlers![mails::send]).start().await?;
    println!("started");
    running.until_signal().await?;
    Ok(())
}
