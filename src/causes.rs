//! Formats an error together with its causes.

use std::error::Error;

/// Returns the text of an error, followed by the texts of its causes. Colons separate the texts.
pub(crate) fn with_causes(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(error) = cause {
        let cause_text = error.to_string();
        // Some errors include their cause in their own text. The cause would then appear twice.
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        cause = error.source();
    }
    text
}
