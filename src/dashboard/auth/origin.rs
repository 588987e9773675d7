//! Reads from a request which site has sent it, whether the browser uses HTTPS, and which address the client has.

use std::net::{IpAddr, SocketAddr};

use axum::{
    extract::ConnectInfo,
    http::{
        HeaderMap, Request,
        header::{HOST, ORIGIN},
    },
};
use url::{Host, Url};

/// Returns whether the browser says that one of the dashboard's own pages has sent the request.
pub(super) fn is_same_origin(headers: &HeaderMap, public_url: Option<&Url>) -> bool {
    let origin = header(headers, ORIGIN.as_str());
    let site = header(headers, "sec-fetch-site");
    if site.is_some_and(|site| site != "same-origin") {
        return false;
    }
    match (public_url, origin) {
        (_, None) => false,
        (Some(url), Some(origin)) => origin == url.origin().ascii_serialization(),
        // Here `Sec-Fetch-Site` says `same-origin`, which suffices. `Origin` is compared with `Host` only if the
        // browser does not send `Sec-Fetch-Site`, because a proxy can change `Host`.
        (None, Some(_)) if site.is_some() => true,
        (None, Some(origin)) => origin
            .split_once("://")
            .is_some_and(|(_, host)| Some(host) == header(headers, HOST.as_str())),
    }
}

/// The kind of connection between the browser and the dashboard or its proxy.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum BrowserConnection {
    Https,
    /// Plain HTTP on the loopback interface, or plain HTTP that [`Access::public_url`](super::Access::public_url)
    /// allows with an `http` address.
    TrustedHttp,
    /// Plain HTTP over a network, which would expose a token.
    Http,
}

/// Finds the kind of connection from the `Origin` header. The browser sets that header, so unlike `Host` and
/// `X-Forwarded-Proto` it does not depend on the configuration of a proxy.
pub(super) fn browser_connection(
    headers: &HeaderMap,
    public_url: Option<&Url>,
) -> BrowserConnection {
    let origin = header(headers, ORIGIN.as_str()).and_then(|origin| Url::parse(origin).ok());
    // A `POST` without `Origin` is refused elsewhere. So the only sign-in without `Origin` is the link of a local
    // dashboard, which is served on the loopback interface.
    let Some(origin) = origin else {
        return BrowserConnection::TrustedHttp;
    };
    let is_loopback = match origin.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    };
    if origin.scheme() != "http" {
        BrowserConnection::Https
    } else if public_url.map_or(is_loopback, |url| url.scheme() == "http") {
        BrowserConnection::TrustedHttp
    } else {
        BrowserConnection::Http
    }
}

/// Returns the client's address, for the log and for the rate limit on sign-ins. A public URL means that the dashboard
/// is behind a proxy, whose `X-Forwarded-For` is then trusted. An attacker who forges addresses cannot guess tokens
/// faster, because the pause after a wrong guess applies to all clients together.
pub(super) fn client<B>(request: &Request<B>, public_url: Option<&Url>) -> Option<IpAddr> {
    if public_url.is_some()
        && let Some(address) = last_forwarded_address(request.headers())
    {
        return Some(address);
    }
    let peer = request.extensions().get::<ConnectInfo<SocketAddr>>()?;
    Some(peer.ip())
}

/// Returns the last address in `X-Forwarded-For`. The nearest proxy adds that address, and a client can forge the others.
fn last_forwarded_address(headers: &HeaderMap) -> Option<IpAddr> {
    let last_header = headers.get_all("x-forwarded-for").iter().next_back()?;
    let last_address = last_header.to_str().ok()?.rsplit(',').next()?;
    last_address.trim().parse().ok()
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}
