//! A record of Kafka, as the engine prints it and as `tests/debezium/records.txt` has it.

use std::{fmt::Write, time::Duration};

use rdkafka::{
    message::{Header, OwnedHeaders},
    producer::{FutureProducer, FutureRecord},
};

/// `None` is Kafka's null.
type Nullable = Option<Vec<u8>>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) topic: String,
    /// The key, the value, and then the headers.
    fields: Vec<(String, Nullable)>,
}

impl Record {
    pub(super) fn from_engine(line: &str) -> Self {
        let bytes = |hex: &str| {
            let byte = |at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap();
            (hex != "-").then(|| (0..hex.len()).step_by(2).map(byte).collect())
        };
        let words: Vec<_> = line.split(' ').collect();
        let headers = words[3..].chunks(2).map(|it| (it[0], it[1]));
        let fields = [("key", words[1]), ("value", words[2])]
            .into_iter()
            .chain(headers);
        Self {
            topic: words[0].to_owned(),
            fields: fields
                .map(|(name, hex)| (name.to_owned(), bytes(hex)))
                .collect(),
        }
    }

    /// The topic, and then one field per line. A field without `=` is null.
    pub(super) fn to_text(&self) -> String {
        let mut text = format!("{}\n", self.topic);
        for (name, value) in &self.fields {
            text += name;
            text.extend(value.is_some().then_some('='));
            for &byte in value.iter().flatten() {
                match byte {
                    b' '..=b'~' if byte != b'\\' => text.push(byte.into()),
                    _ => write!(text, "\\{byte:02x}").unwrap(),
                }
            }
            text.push('\n');
        }
        text
    }

    pub(super) fn from_text(text: &str) -> Self {
        let bytes = |text: &str| {
            let mut parts = text.split('\\');
            let mut bytes = parts.next().unwrap().as_bytes().to_vec();
            for part in parts {
                bytes.push(u8::from_str_radix(&part[..2], 16).unwrap());
                bytes.extend(part[2..].bytes());
            }
            bytes
        };
        let field = |line: &str| match line.split_once('=') {
            Some((name, value)) => (name.to_owned(), Some(bytes(value))),
            None => (line.to_owned(), None),
        };
        let mut lines = text.lines();
        Self {
            topic: lines.next().unwrap().to_owned(),
            fields: lines.map(field).collect(),
        }
    }

    pub(super) fn in_topic(&self, topic: &str) -> Self {
        Self {
            topic: topic.to_owned(),
            fields: self.fields.clone(),
        }
    }

    pub(super) async fn send(&self, producer: &FutureProducer) {
        let mut record = FutureRecord::<[u8], [u8]>::to(&self.topic);
        (record.key, record.payload) = (self.fields[0].1.as_deref(), self.fields[1].1.as_deref());
        let add = |headers: OwnedHeaders, (key, value): &(String, Nullable)| {
            headers.insert(Header {
                key,
                value: value.as_ref(),
            })
        };
        record.headers = Some(self.fields[2..].iter().fold(OwnedHeaders::new(), add));
        producer.send(record, Duration::ZERO).await.unwrap();
    }
}
