//! Checks for new streams each time an ordered consumer asks for its backlog.
//!
//! The periodic watch would notice a new stream only after some seconds. Meanwhile, later messages of the known streams
//! would overtake the messages of the new stream.

use outbox_core::{
    broker::{BrokerError, BrokerErrorKind},
    subject::covers,
};

use super::reader::ConsumerReader;
use crate::{
    stream::{ensure::subjects, locate::LocatedStreams},
    subscription::ResubscribeSignal,
};

pub(super) struct NewStreams {
    /// A copy of the consumer's reader, with only the subjects that a new stream could carry.
    reader: ConsumerReader,
    known: LocatedStreams,
    resubscribe: ResubscribeSignal,
}

impl NewStreams {
    /// Returns `None` if there is nothing to check: the permission to list streams is missing, or the opened streams
    /// cover each subject completely. A new stream cannot take a covered subject, because streams cannot overlap.
    pub(super) fn of(
        reader: &ConsumerReader,
        known: &LocatedStreams,
        resubscribe: &ResubscribeSignal,
    ) -> Option<Self> {
        let name = reader.name();
        let carried: Vec<_> = known
            .streams
            .keys()
            .filter_map(|stream| reader.positions.of(stream, &name).stream_settings())
            .flat_map(|settings| subjects(&settings))
            .collect();
        let namespace = &reader.scope.namespace;
        let mut reader = reader.clone();
        reader.spec.subjects.retain(|subject| {
            let subject = namespace.subject(subject);
            let is_partly_carried = || {
                subject.contains(['*', '>'])
                    && !carried.iter().any(|filter| covers(filter, &subject))
            };
            known.missing.contains(&subject) || is_partly_carried()
        });
        (!known.denied && !reader.spec.subjects.is_empty()).then(|| Self {
            reader,
            known: known.clone(),
            resubscribe: resubscribe.clone(),
        })
    }

    /// Asks the server for the streams. If there is a new one, this call fails, and so does the next pull.
    pub(super) async fn check(&self) -> Result<(), BrokerError> {
        let Some(why) = self.reader.locate().await?.added_to(&self.known) else {
            return Ok(());
        };
        let message = self.reader.subscribe_again(&self.resubscribe, &why);
        Err(BrokerError::new(BrokerErrorKind::Other, message))
    }
}
