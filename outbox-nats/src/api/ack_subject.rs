//! Parses the reply subject of a delivered message.

use time::OffsetDateTime;

/// The data that the server encodes in the reply subject of a delivery, to which acknowledgements are sent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AckSubject {
    pub(crate) stream: String,
    pub(crate) sequence: u64,
    pub(crate) deliveries: u64,
    /// The number of this delivery among all of its consumer.
    pub(crate) number: u64,
    pub(crate) stored_at: OffsetDateTime,
}

impl AckSubject {
    /// Reads `$JS.ACK.<stream>.<consumer>.<deliveries>.<sequence>.<consumer sequence>.<time>.<pending>`,
    /// or the newer form with `<domain>.<account hash>` before the stream.
    pub(crate) fn parse(reply: &str) -> Option<Self> {
        let rest = reply.strip_prefix("$JS.ACK.")?;
        let all_tokens: Vec<&str> = rest.split('.').collect();
        let tokens = match all_tokens.len() {
            7 => all_tokens.as_slice(),
            9.. => all_tokens.get(2..)?,
            _ => return None,
        };
        let [stream, _consumer, deliveries, sequence, number, nanos, ..] = tokens else {
            return None;
        };
        Some(Self {
            stream: (*stream).to_owned(),
            sequence: sequence.parse().ok()?,
            deliveries: deliveries.parse().ok()?,
            number: number.parse().ok()?,
            stored_at: OffsetDateTime::from_unix_timestamp_nanos(nanos.parse().ok()?).ok()?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::AckSubject;

    #[test]
    fn reads_both_forms() {
        let old = AckSubject::parse("$JS.ACK.S.c.2.17.23.1700000000000000001.5").unwrap();
        let new = AckSubject::parse("$JS.ACK._.hash.S.c.2.17.23.1700000000000000001.5").unwrap();
        let newest =
            AckSubject::parse("$JS.ACK.d.hash.S.c.2.17.23.1700000000000000001.5.token").unwrap();
        assert_eq!(
            (old.stream.as_str(), old.sequence, old.deliveries),
            ("S", 17, 2)
        );
        assert_eq!(
            old.stored_at.unix_timestamp_nanos(),
            1_700_000_000_000_000_001
        );
        assert_eq!(old, new);
        assert_eq!(old, newest);
        for other in [
            "",
            "$JS.ACK.S",
            "$JS.ACK.S.c.x.1.1.1.1",
            "_INBOX.a.b",
            "$JS.ACK.S.c.2.17.23.1.5.6",
        ] {
            assert_eq!(AckSubject::parse(other), None, "{other}");
        }
    }
}
