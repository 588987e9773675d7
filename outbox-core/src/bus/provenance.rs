//! The handled messages that an event follows from.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use bytes::Bytes;

use crate::{
    error::{PublishError, PublishErrorKind},
    message::envelope::Envelope,
};

tokio::task_local! {
    /// Set while a handler is polled. So code that has only a `Bus` publishes as `Context::publish` does.
    static CURRENT: Provenance;
}

/// Where an event comes from: the handled messages, if it is published by a handler.
#[derive(Debug, Clone)]
pub(crate) struct Provenance {
    /// Several for a batch.
    messages: Vec<Arc<Envelope<Bytes>>>,
    /// Tells the inbox to notify the relay after the handler's commit.
    published: Option<Arc<AtomicBool>>,
}

impl Provenance {
    pub(crate) const fn new(
        messages: Vec<Arc<Envelope<Bytes>>>,
        published: Option<Arc<AtomicBool>>,
    ) -> Self {
        Self {
            messages,
            published,
        }
    }

    pub(crate) const fn none() -> Self {
        Self::new(Vec::new(), None)
    }

    /// That of the handler whose code is running, if any.
    pub(crate) fn current() -> Self {
        CURRENT.try_with(Self::clone).unwrap_or(Self::none())
    }

    /// Makes this the [current](Self::current) one for `handler`. Tasks that the handler spawns do not inherit it.
    pub(crate) fn scope<F: Future>(self, handler: F) -> impl Future<Output = F::Output> {
        CURRENT.scope(self, handler)
    }

    /// The message that gives the correlation id, the causation id and the trace context.
    pub(super) fn cause(&self) -> Option<&Envelope<Bytes>> {
        self.messages.first().map(Arc::as_ref)
    }

    pub(super) fn note_publish(&self) {
        if let Some(published) = &self.published {
            published.store(true, Ordering::Relaxed);
        }
    }

    /// The values of a header that is forwarded.
    ///
    /// If the messages of a batch differ, no value is right. The error fails the batch, and its parts run again.
    pub(super) fn header<'a>(&'a self, name: &str) -> Result<Vec<&'a str>, PublishError> {
        let mut values = self.messages.iter().map(|message| {
            let headers = message.headers.iter();
            let named = headers.filter(|(other, _)| other.eq_ignore_ascii_case(name));
            named.map(|(_, value)| value).collect::<Vec<_>>()
        });
        let first = values.next().unwrap_or_default();
        if values.all(|other| other == first) {
            return Ok(first);
        }
        Err(PublishError::new(
            PublishErrorKind::Header,
            format!(
                "header `{name}` cannot be forwarded, because it differs between the messages of this batch: publish with \
                 `cx.for_message(..)`, or set the header"
            ),
        ))
    }
}
