//! The parsers of foreign bytes.

use crate::{servers::Servers, subscription::Delivery};

/// Neither the server nor an error shows the credentials.
pub fn server_url(url: &str) {
    let shown = match Servers::parse(&[url.to_owned()]) {
        Ok(servers) => servers.shown(),
        Err(error) => format!("{error:?}"),
    };
    let rest = url.split_once("://").map_or(url, |(_, rest)| rest);
    if let Some((secret, host)) = rest.rsplit_once('@') {
        // A short one can be part of another word, and hosts are written in another way than they were given.
        let is_word = secret
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b':');
        let is_secret = secret.len() >= 12 && is_word && !host.contains(secret);
        let hidden = !is_secret || !shown.contains(secret);
        assert!(hidden, "{shown}");
    }
}

/// The reply subject of a delivered message.
pub fn reply_subject(subject: &str) {
    let _ = Delivery::parse(subject);
}
