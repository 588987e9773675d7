//! The relay and a consumer with RabbitMQ.

use std::{
    collections::BTreeMap,
    time::{Duration, Instant},
};

use bytes::Bytes;
use futures_util::{StreamExt, TryStreamExt, stream};
use lapin::{
    BasicProperties, Channel, Connection, ConnectionProperties,
    options::{BasicPublishOptions, ConfirmSelectOptions, QueueDeclareOptions},
    types::{AMQPValue, FieldTable},
};
use outbox::{Consumer, RabbitMq, handlers};
use outbox_core::{
    binding,
    broker::{SourceBroker, SourceSpec, StartAt},
    store::OutboxRow,
    wire,
};
use outbox_tests::RabbitMqServer;
use uuid::Uuid;

use super::drain;
use crate::{
    Outcome, Plan,
    by_hand::{self, WINDOW},
    event::{PLAIN, Shape},
    handling::{self, insert},
    report::{Figure, Report},
    usage::memory,
    world::World,
};

const EXCHANGE: &str = "events";
const SUBJECT: &str = "bench.placed";
const CONSUMER: &str = "shop.insert";
/// The most messages that a consumer handles per measurement. They are four times the bound of its queue.
const HANDLED: usize = 20_000;

pub(crate) async fn measure(world: &World, plan: &Plan, report: &mut Report) -> Outcome {
    let server = Server::start().await?;
    let version = server.process.control(&["version"]).await;
    report
        .servers
        .insert(format!("RabbitMQ {}", version.trim()));
    // First, because the allocator keeps the memory of the other measurements.
    backlog(world, &server, plan, report).await?;
    for keys in [0, 1000] {
        relay(world, &server, plan, report, Shape { size: 256, keys }).await?;
    }
    consumer(world, &server, plan, report).await
}

/// A message with the properties that the adapter gives it.
#[derive(Debug, Clone)]
struct Message(BasicProperties, Bytes);

impl Message {
    fn of(row: &OutboxRow) -> Outcome<Self> {
        let message = wire::outgoing(row, "bench")?;
        let mut properties = BasicProperties::default()
            .with_delivery_mode(2)
            .with_message_id(row.id.to_string().into());
        let mut headers = BTreeMap::new();
        for (name, value) in binding::export(&message, "cloudEvents_") {
            if name == binding::CONTENT_TYPE {
                properties = properties.with_content_type((*value).into());
            } else {
                let value = AMQPValue::LongString(value.as_bytes().into());
                headers.insert((*name).into(), value);
            }
        }
        Ok(Self(
            properties.with_headers(headers.into()),
            message.payload,
        ))
    }
}

/// A RabbitMQ server, and a bare connection to it.
struct Server {
    channel: Channel,
    _connection: Connection,
    broker: RabbitMq,
    process: RabbitMqServer,
}

impl Server {
    async fn start() -> Outcome<Self> {
        let process = RabbitMqServer::start().await;
        let url = format!("{}/%2f", process.url());
        let connection = Connection::connect(&url, ConnectionProperties::default()).await?;
        let channel = connection.create_channel().await?;
        let options = ConfirmSelectOptions::default();
        channel.confirm_select(options).await?;
        Ok(Self {
            channel,
            _connection: connection,
            broker: RabbitMq::connect(process.url()).await?,
            process,
        })
    }

    /// Gives the consumer a new quorum queue.
    async fn empty(&self) -> Outcome {
        let spec = SourceSpec {
            name: CONSUMER.to_owned(),
            subjects: vec![SUBJECT.to_owned()],
            start: StartAt::default(),
            ordered: false,
            ..SourceSpec::default()
        };
        self.broker.remove(CONSUMER).await?;
        Ok(self.broker.declare(&spec).await?)
    }

    async fn stored(&self) -> Outcome<u64> {
        let options = QueueDeclareOptions {
            passive: true,
            ..QueueDeclareOptions::default()
        };
        let name = format!("{EXCHANGE}.{CONSUMER}").into();
        let queue = self
            .channel
            .queue_declare(name, options, FieldTable::default());
        Ok(queue.await?.message_count().into())
    }

    /// Messages per second of publishing alone, with as many unconfirmed messages as the relay has.
    async fn publish(
        &self,
        messages: impl ExactSizeIterator<Item = Message> + Send + 'static,
    ) -> Outcome<f64> {
        let (channel, count) = (self.channel.clone(), messages.len());
        let options = BasicPublishOptions {
            mandatory: true,
            ..BasicPublishOptions::default()
        };
        let send = move |Message(properties, payload)| {
            let channel = channel.clone();
            async move {
                let (exchange, key) = (EXCHANGE.into(), SUBJECT.into());
                let sent = channel.basic_publish(exchange, key, options, &payload, properties);
                match sent.await?.await?.is_ack() {
                    true => Outcome::Ok(()),
                    false => Err("RabbitMQ has refused a message".into()),
                }
            }
        };
        tokio::spawn(async move {
            let began = Instant::now();
            // Waiting for each write before the next one would make this publisher slower than the relay's.
            let sending = stream::iter(messages.map(send)).buffer_unordered(WINDOW);
            sending.try_collect::<()>().await?;
            Ok(count as f64 / began.elapsed().as_secs_f64())
        })
        .await?
    }

    /// Makes `count` messages wait for the consumer. They are never all in memory.
    async fn fill(&self, world: &World, count: usize) -> Outcome {
        self.empty().await?;
        world.fill(1, PLAIN).await?;
        let row = by_hand::read_all(world, |row| Ok(row.clone())).await?.pop();
        let Message(properties, payload) = Message::of(&row.ok_or("no row")?)?;
        world.empty("outbox_event").await?;
        let copy = move |_| {
            let id = Uuid::now_v7().to_string();
            let mut headers = properties.headers().clone().unwrap_or_default();
            let value = AMQPValue::LongString(id.as_bytes().into());
            headers.insert("cloudEvents_id".into(), value);
            let properties = properties.clone().with_message_id(id.into());
            Message(properties.with_headers(headers), payload.clone())
        };
        self.publish((0..count).map(copy)).await?;
        // A new consumer would get the messages of the broker in the database first.
        world.empty("outbox_stream_message").await?;
        handling::reset(world).await
    }

    async fn consume(&self, world: &World, consumer: Consumer, messages: usize) -> Outcome<f64> {
        let broker = RabbitMq::connect(self.process.url()).await?;
        let runtime = world.bus.runtime().broker(broker);
        handling::handle(world, runtime, consumer, messages).await
    }
}

async fn relay(
    world: &World,
    server: &Server,
    plan: &Plan,
    report: &mut Report,
    shape: Shape,
) -> Outcome {
    let rows = plan.rows / 2;
    let (mut publish, mut database, mut ours) = (vec![], vec![], vec![]);
    for _ in 0..plan.few_rounds() {
        world.fill(rows, shape).await?;
        server.empty().await?;
        let messages = by_hand::read_all(world, Message::of).await?.into_iter();
        publish.push(server.publish(messages).await?);
        server.empty().await?;
        database.push(by_hand::read_and_delete(world).await?);
        world.fill(rows, shape).await?;
        let runtime = world.bus.runtime().broker(server.broker.clone());
        let drained = drain::relay_of(world, runtime, rows, async || server.stored().await);
        ours.push(drained.await?);
    }
    let scenario = format!(
        "RabbitMQ, drain of {rows} rows, ordering keys: {}",
        shape.keys
    );
    let figure = |name: &str| Figure::new(world.name(), &scenario, name, "/s");
    let limit = drain::serial(&publish, &database);
    report.add(figure("P: only publishing").of(publish));
    report.add(figure("D: only reading and deleting").of(database));
    report.add(figure("relay").of(ours).against("1/(1/P+1/D)", &limit));
    Ok(())
}

async fn consumer(world: &World, server: &Server, plan: &Plan, report: &mut Report) -> Outcome {
    let messages = plan.rows.min(HANDLED);
    let (mut database, mut ours) = (vec![], vec![]);
    for _ in 0..plan.few_rounds() {
        server.empty().await?;
        world.empty("outbox_stream_message").await?;
        handling::fill_log(world, messages, PLAIN).await?;
        database.push(handling::in_database(world, handlers![insert], messages).await?);
        server.fill(world, messages).await?;
        ours.push(server.consume(world, handlers![insert], messages).await?);
        if server.stored().await? > 0 {
            return Err("the consumer has left messages in RabbitMQ".into());
        }
    }
    let scenario = format!("RabbitMQ, consume {messages} messages");
    let figure = Figure::new(world.name(), &scenario, "default settings", "/s").of(ours);
    report.add(figure.against("broker in the database", &database));
    Ok(())
}

/// The process and the queue in the database must not grow with the backlog in RabbitMQ.
async fn backlog(world: &World, server: &Server, plan: &Plan, report: &mut Report) -> Outcome {
    let messages = plan.rows.min(HANDLED);
    for waiting in [messages, 5 * plan.rows] {
        server.fill(world, waiting).await?;
        let (mut mib, mut rows) = (0.0_f64, 0);
        let watch = async {
            loop {
                mib = mib.max(memory(std::process::id(), "VmRSS")?);
                rows = rows.max(world.count("outbox_queue_message").await?);
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        };
        tokio::select! {
            rate = server.consume(world, handlers![insert], messages) => rate?,
            failed = watch => return failed,
        };
        for (what, unit, value) in [
            ("memory", "MiB", mib),
            ("rows in the queue", "", rows as f64),
        ] {
            let name = format!("{waiting} messages wait: {what}");
            report.add(
                Figure::new(world.name(), "RabbitMQ, highest values", &name, unit).of(vec![value]),
            );
        }
    }
    Ok(())
}
