//! Where a request comes from, and how the browser sees the dashboard.

use std::net::{IpAddr, SocketAddr};

use axum::{
    extract::ConnectInfo,
    http::{
        HeaderMap, Request,
        header::{HOST, ORIGIN},
    },
};
use url::{Host, Url};

/// Whether the browser says that one of the dashboard's own pages has sent the request.
pub(super) fn is_same_origin(headers: &HeaderMap, public_url: Option<&Url>) -> bool {
    let origin = header(headers, ORIGIN.as_str());
    let site = header(headers, "sec-fetch-site");
    if site.is_some_and(|site| site != "same-origin") {
        return false;
    }
    match (public_url, origin) {
        (_, None) => false,
        (Some(url), Some(origin)) => origin == url.origin().ascii_serialization(),
        // A proxy can change `Host`, so it decides only if the browser does not send `Sec-Fetch-Site`.
        (None, Some(_)) if site.is_some() => true,
        (None, Some(origin)) => origin
            .split_once("://")
            .is_some_and(|(_, host)| Some(host) == header(headers, HOST.as_str())),
    }
}

/// How the browser is connected.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Transport {
    Https,
    /// Plain HTTP on the loopback interface, or allowed by the public URL.
    TrustedHttp,
    Http,
}

/// Reads the `Origin` of a form. Unlike `Host` and `X-Forwarded-Proto`, it needs no help from a proxy.
pub(super) fn transport(headers: &HeaderMap, public_url: Option<&Url>) -> Transport {
    let origin = header(headers, ORIGIN.as_str()).and_then(|origin| Url::parse(origin).ok());
    // Without `Origin`, a cookie is not set, except by the link of a local dashboard.
    let Some(origin) = origin else {
        return Transport::TrustedHttp;
    };
    let is_loopback = match origin.host() {
        Some(Host::Domain(name)) => name == "localhost",
        Some(Host::Ipv4(address)) => address.is_loopback(),
        Some(Host::Ipv6(address)) => address.is_loopback(),
        None => false,
    };
    if origin.scheme() != "http" {
        Transport::Https
    } else if public_url.map_or(is_loopback, |url| url.scheme() == "http") {
        Transport::TrustedHttp
    } else {
        Transport::Http
    }
}

/// The client's address, for the log and the throttle's queue. A forged address does not raise the limit on guesses.
pub(super) fn client<B>(request: &Request<B>, behind_proxy: bool) -> Option<IpAddr> {
    let forwarded = request.headers().get_all("x-forwarded-for");
    let forwarded = forwarded.iter().next_back().filter(|_| behind_proxy);
    let forwarded =
        forwarded.and_then(|list| list.to_str().ok()?.rsplit(',').next()?.trim().parse().ok());
    let peer = request.extensions().get::<ConnectInfo<SocketAddr>>();
    forwarded.or(peer.map(|peer| peer.ip()))
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}
