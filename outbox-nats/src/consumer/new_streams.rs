//! Checks for new streams each time an ordered consumer asks for its backlog.
//!
//! The periodic check in the module `watch` would notice a new stream only after some seconds. Meanwhile, later
//! messages of the known streams would overtake the messages of the new stream.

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
    /// Creates the check for new streams. Returns `None` if there is nothing to check: the permission to list streams
    /// is missing, or the opened streams cover each subject completely. A new stream cannot take a covered subject,
    /// because streams cannot overlap.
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

    /// Asks the server which streams carry the subjects. If there is a new stream, this call fails, and so does the
    /// next pull. The consumer then subscribes again, and reads the new stream too.
    pub(super) async fn check(&self) -> Result<(), BrokerError> {
        let Some(why) = self.reader.locate().await?.added_to(&self.known) else {
            return Ok(());
        };
        let message = self.reader.subscribe_again(&self.resubscribe, &why);
        Err(BrokerError::new(BrokerErrorKind::Other, message))
    }
}
