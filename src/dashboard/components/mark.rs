//! Defines the small coloured symbol that shows a state, such as "late" or "dead".

use maud::{Output, ToHtml};

/// The symbol for a state. A mark renders as the CSS classes that `style.css` draws, as in `i class=(mark) {}`.
#[derive(Clone, Copy, PartialEq, Default)]
pub(in crate::dashboard) enum Mark {
    Healthy,
    /// The state is unknown, or is neither good nor bad.
    #[default]
    Neutral,
    /// Something waits or retries, and may recover without an operator.
    Late,
    Paused,
    /// Something makes no progress until an operator acts.
    Stuck,
    /// A message is a dead letter, or a problem is critical.
    Dead,
    /// An operator has made a change.
    Manual,
}

impl ToHtml for Mark {
    fn append_html_to(&self, output: &mut Output) {
        output.push(match self {
            Self::Healthy => "mark",
            Self::Neutral => "mark none",
            Self::Late => "mark late",
            Self::Paused => "mark paused",
            Self::Stuck => "mark stuck",
            Self::Dead => "mark dead",
            Self::Manual => "mark hand",
        });
    }
}

/// The state of a consumer or a message, as a mark and as words.
pub(in crate::dashboard) struct StateLabel {
    pub(in crate::dashboard) mark: Mark,
    /// The words that follow the name of the consumer or the event, such as "is paused".
    pub(in crate::dashboard) words: String,
}

impl StateLabel {
    pub(in crate::dashboard) fn new(mark: Mark, words: impl Into<String>) -> Self {
        Self {
            mark,
            words: words.into(),
        }
    }
}
