//! Lets the application see each event before it is written.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::{
    error::{BoxError, PublishError},
    message::{
        headers::{self, Headers},
        wire,
    },
};

/// A function from `BusBuilder::before_publish`.
pub(super) type PublishHook =
    Box<dyn Fn(&mut OutgoingEvent<'_>) -> Result<(), BoxError> + Send + Sync>;

/// An event that is about to be written, as [`BusBuilder::before_publish`](struct.BusBuilder.html#method.before_publish) sees it.
#[derive(Debug)]
pub struct OutgoingEvent<'a> {
    pub(super) event_type: &'a str,
    pub(super) subject: &'a str,
    pub(super) key: Option<&'a str>,
    pub(super) headers: Headers,
    pub(super) tenant_name: &'a str,
    /// The index of the subject's token that has the tenant.
    pub(super) tenant_token: Option<usize>,
}

impl OutgoingEvent<'_> {
    /// The event's stable name.
    #[must_use]
    pub const fn event_type(&self) -> &str {
        self.event_type
    }

    /// The subject, with the values of its fields.
    #[must_use]
    pub const fn subject(&self) -> &str {
        self.subject
    }

    /// The ordering key.
    #[must_use]
    pub const fn key(&self) -> Option<&str> {
        self.key
    }

    /// The event's tenant: the field of its subject, or else its header.
    #[must_use]
    pub fn tenant(&self) -> Option<&str> {
        wire::tenant(
            self.subject,
            self.tenant_token,
            &self.headers,
            self.tenant_name,
        )
    }

    /// The first value of a header from the publisher's options, from the handled message, or from an earlier hook. The name
    /// is compared without case.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.find(name)
    }

    /// Sets a header, in place of each one with this name. With an invalid name or value, `publish` returns an error.
    pub fn set_header(&mut self, name: impl Into<String>, value: impl Into<String>) {
        let name = name.into();
        self.headers.remove(&name);
        self.headers.append(name, value.into());
    }

    /// Calls `hook`, and ignores its refusal. If it sets an invalid header, all its changes are undone.
    pub(super) fn pass_without_veto(&mut self, hook: &PublishHook) {
        let before = self.headers.clone();
        let _ = self.pass(hook);
        if self
            .headers
            .iter()
            .any(|(name, value)| headers::check(name, value).is_err())
        {
            self.headers = before;
        }
    }

    /// Calls `hook`. A panic is a refusal, because outbox also publishes outside the application's tasks.
    pub(super) fn pass(&mut self, hook: &PublishHook) -> Result<(), PublishError> {
        let passed = catch_unwind(AssertUnwindSafe(|| hook(self)));
        let passed = passed.unwrap_or_else(|_| Err("the function has panicked".into()));
        passed.map_err(|refusal| PublishError::refused(self.event_type, refusal))
    }
}
