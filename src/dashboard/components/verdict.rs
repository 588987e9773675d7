//! Defines the summary at the top of the overview and of a consumer's page.

use maud::Html;

/// The summary that says whether a service or a consumer is healthy.
pub(in crate::dashboard) struct HealthVerdict {
    /// The summary as plain text, for the title of the browser's tab.
    pub(in crate::dashboard) title: String,
    pub(in crate::dashboard) content: Html,
}
