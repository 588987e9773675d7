//! The parsers of foreign bytes.

use crate::{servers::Servers, subscription::AckSubject};

/// Neither the server nor an error shows the credentials.
pub fn server_url(url: &str) {
    let show = |url: &str| match Servers::parse(&[url.to_owned()]) {
        Ok(servers) => servers.shown(),
        Err(error) => format!("{error:?}"),
    };
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    if let Some((secret, host)) = rest.rsplit_once('@') {
        // A short one can be part of another word.
        let is_word = secret
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b':');
        let shown = show(url);
        if secret.len() >= 12 && is_word && shown.contains(secret) {
            // The host can contain the same word. Then the word is also shown with other credentials.
            let scheme = &url[..url.len() - rest.len()];
            let other = show(&format!("{scheme}user@{host}"));
            assert!(other.contains(secret), "{shown}");
        }
    }
}

/// The reply subject of a delivered message.
pub fn reply_subject(subject: &str) {
    let _ = AckSubject::parse(subject);
}
