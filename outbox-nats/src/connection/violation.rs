//! Parses the permission violations that the server reports outside of replies.

use std::borrow::Cow;

/// Returns the subject that a permissions violation names, or `None` if `text` is another error.
///
/// The server writes `Permissions Violation for Publish to "a.b"`, `.. for Subscription to "a.b"`
/// (with `using queue "q"` after it) and `.. for Publish with Reply of "a.b"`.
pub(crate) fn subject(text: &str) -> Option<&str> {
    let start = text.len().min("permissions violation".len());
    if !text
        .get(..start)?
        .eq_ignore_ascii_case("permissions violation")
    {
        return None;
    }
    let (_, rest) = text.split_once('"')?;
    let (subject, _) = rest.split_once('"')?;
    Some(subject)
}

/// Returns whether the violation `text` is one for publishing to `published`.
pub(crate) fn is_about(text: &str, published: &str) -> bool {
    subject(text).is_some_and(|named| without_domain(named) == without_domain(published))
}

/// Turns `$JS.hub.API.INFO` into `$JS.API.INFO`. A server of that domain does so before it checks the permissions
/// (`generateJSMappingTable` in its `jetstream_api.go`).
pub(super) fn without_domain(subject: &str) -> Cow<'_, str> {
    let after_domain = subject
        .strip_prefix("$JS.")
        .and_then(|rest| rest.split_once('.'));
    match after_domain {
        Some((domain, rest)) if rest.starts_with("API.") && !matches!(domain, "API" | "ACK") => {
            format!("$JS.{rest}").into()
        }
        _ => subject.into(),
    }
}

#[cfg(test)]
mod tests {
    use super::subject;

    #[test]
    fn names_the_subject() {
        assert_eq!(
            subject(r#"Permissions Violation for Publish to "shop.x""#),
            Some("shop.x")
        );
        assert_eq!(
            subject(r#"Permissions Violation for Subscription to "_INBOX.a.*" using queue "q""#),
            Some("_INBOX.a.*")
        );
        assert_eq!(subject("maximum payload violation"), None);
        assert_eq!(subject(""), None);
    }
}
