//! Parses the URLs of the servers, and separates the credentials from them so that no log can show the credentials.

use std::{collections::BTreeSet, io};

use async_nats::ServerAddr;
use outbox_core::broker::{BrokerError, BrokerErrorKind};

use crate::credentials::Credentials;

/// The servers that were configured.
#[derive(Debug, Clone)]
pub(crate) struct Servers {
    pub(crate) addresses: Vec<ServerAddr>,
    /// The credentials of the first URL that has any.
    pub(crate) credentials: Option<Credentials>,
}

impl Servers {
    /// Parses URLs. Each string may be a comma-separated list.
    pub(crate) fn parse(urls: &[String]) -> Result<Self, BrokerError> {
        let mut servers = Self {
            addresses: Vec::new(),
            credentials: None,
        };
        for url in urls.iter().flat_map(|urls| urls.split(',')).map(str::trim) {
            servers.add(url)?;
        }
        if servers.addresses.is_empty() {
            return Err(configuration("no NATS server is configured"));
        }
        Ok(servers)
    }

    fn add(&mut self, url: &str) -> Result<(), BrokerError> {
        if url.is_empty() {
            return Err(configuration("the NATS server URL is empty"));
        }
        // The error's text names what is wrong, never the URL itself.
        let address: ServerAddr = url.parse().map_err(|error: io::Error| {
            configuration(
                "the NATS server URL cannot be read (special characters in a user or password must be \
                 percent-encoded)",
            )
            .with_source(error)
        })?;
        if address.host().is_empty() {
            return Err(configuration("the NATS server URL has no host"));
        }
        if self.credentials.is_none() {
            self.credentials = credentials(&address);
        }
        let mut url = address.into_inner();
        // These two setters fail only for a URL without a host, which was refused above.
        let _ = url.set_username("");
        let _ = url.set_password(None);
        let address = ServerAddr::from_url(url).map_err(|error| {
            configuration("the NATS server URL cannot be used").with_source(error)
        })?;
        self.addresses.push(address);
        Ok(())
    }

    /// Returns the hosts and ports, for logs and errors.
    pub(crate) fn display_addresses(&self) -> String {
        self.addresses
            .iter()
            .map(shown)
            .collect::<Vec<_>>()
            .join(", ")
    }

    /// Returns the sorted hosts and ports, for a comparison with those of other processes. All loopback addresses
    /// become `localhost`.
    pub(crate) fn comparable(&self) -> Vec<String> {
        let addresses = self.addresses.iter().map(|address| {
            match address.host().to_ascii_lowercase().as_str() {
                "localhost" | "127.0.0.1" | "::1" => format!("localhost:{}", address.port()),
                _ => shown(address).to_ascii_lowercase(),
            }
        });
        BTreeSet::from_iter(addresses).into_iter().collect()
    }
}

pub(crate) fn shown(address: &ServerAddr) -> String {
    let host = address.host();
    if host.contains(':') {
        format!("[{host}]:{}", address.port())
    } else {
        format!("{host}:{}", address.port())
    }
}

fn credentials(address: &ServerAddr) -> Option<Credentials> {
    let user = decode(address.username()?);
    Some(match address.password() {
        Some(password) => Credentials::UserAndPassword {
            user,
            password: decode(password),
        },
        None => Credentials::Token(user),
    })
}

/// Decodes percent-encoding. An invalid escape is kept as it is.
fn decode(text: &str) -> String {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text.as_bytes();
    while let Some((&first, tail)) = rest.split_first() {
        match escaped_byte(rest) {
            Some(byte) => {
                bytes.push(byte);
                rest = tail.get(2..).unwrap_or_default();
            }
            None => {
                bytes.push(first);
                rest = tail;
            }
        }
    }
    String::from_utf8_lossy_owned(bytes)
}

/// Returns the byte of the `%XX` escape with which `text` begins, if there is one.
fn escaped_byte(text: &[u8]) -> Option<u8> {
    let digits = text.strip_prefix(b"%")?.get(..2)?;
    // `from_str_radix` would also accept a sign.
    if !digits.iter().all(u8::is_ascii_hexdigit) {
        return None;
    }
    u8::from_str_radix(std::str::from_utf8(digits).ok()?, 16).ok()
}

fn configuration(message: impl Into<String>) -> BrokerError {
    BrokerError::new(BrokerErrorKind::Configuration, message)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn parse(urls: &str) -> Result<Servers, BrokerError> {
        Servers::parse(&[urls.to_owned()])
    }

    #[test]
    fn credentials_leave_the_address_and_never_show() {
        let servers = parse("nats://us%40er:p%23%2Fs@127.0.0.1:4222,nats://[::1]:4223").unwrap();
        let Some(Credentials::UserAndPassword { user, password }) = &servers.credentials else {
            panic!("no user")
        };
        assert_eq!((user.as_str(), password.as_str()), ("us@er", "p#/s"));
        assert_eq!(servers.display_addresses(), "127.0.0.1:4222, [::1]:4223");
        let debug = format!("{servers:?}");
        assert!(
            !debug.contains("p#/s") && !debug.contains("p%23"),
            "{debug}"
        );
    }

    #[test]
    fn only_two_hexadecimal_digits_are_an_escape() {
        assert_eq!(decode("%41%+5%-1%4%"), "A%+5%-1%4%");
    }

    #[test]
    fn a_user_without_password_is_a_token() {
        let servers = parse("nats://s3cr3t@localhost").unwrap();
        assert_matches!(servers.credentials, Some(Credentials::Token(token)) if token == "s3cr3t");
    }

    #[test]
    fn bad_urls_are_named_without_their_secrets() {
        for url in [
            "",
            "nats://",
            "http://host",
            "nats://user:hunter#2@host",
            "a,,b",
        ] {
            let error = parse(url).unwrap_err();
            assert_eq!(error.kind(), BrokerErrorKind::Configuration, "{url}");
            assert!(!crate::text::chain(&error).contains("hunter"), "{error}");
        }
    }
}
