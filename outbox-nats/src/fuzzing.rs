//! Exposes the parsers of untrusted input to the fuzz targets.

use crate::{api::AckSubject, servers::Servers};

/// Asserts that neither the displayed address nor an error shows the URL's credentials.
pub fn server_url(url: &str) {
    let show = |url: &str| match Servers::parse(&[url.to_owned()]) {
        Ok(servers) => servers.display_addresses(),
        Err(error) => format!("{error:?}"),
    };
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    if let Some((secret, host)) = rest.rsplit_once('@') {
        // A short secret could occur in the output by chance, so only long ones are checked.
        let is_word = secret
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b':');
        let shown = show(url);
        if secret.len() >= 12 && is_word && shown.contains(secret) {
            // The host may contain the secret's text. In that case the text also appears when the credentials are
            // replaced.
            let scheme = &url[..url.len() - rest.len()];
            let other = show(&format!("{scheme}user@{host}"));
            assert!(other.contains(secret), "{shown}");
        }
    }
}

/// Parses the reply subject of a delivered message, which must never panic.
pub fn reply_subject(subject: &str) {
    let _ = AckSubject::parse(subject);
}
