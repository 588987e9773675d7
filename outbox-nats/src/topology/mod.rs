//! Defines [`Topology`], which decides whether outbox creates and changes streams and durables, or only verifies them.

pub(crate) mod diff;

/// The policy for streams or consumers on the server that are missing, or have other settings than in the code.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Topology {
    /// Creates missing streams and consumers, and adds missing subjects. Other differences are logged as a warning and
    /// not changed, with two exceptions: a consumer's `ack_wait`, and settings by which a consumer would lose messages,
    /// such as a delivery limit. These are corrected.
    #[default]
    Ensure,
    /// Like `Ensure`, but also changes all other settings on the server to those in the code, and removes the
    /// subjects of a stream that the code no longer has. Each change is logged with the old and the new value. A consumer
    /// keeps a subject until an operator runs `outbox remove-subject`.
    Apply,
    /// Changes no setting. If a stream or consumer is missing or differs, that is an error, and `outbox provision` corrects it.
    /// A consumer can have further subjects, and can return to its recorded position. One that `outbox provision` has prepared
    /// follows the code, as with `Ensure`. Needs the fewest permissions.
    Verify,
}
