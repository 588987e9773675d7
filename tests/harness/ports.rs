//! Picks ports for servers.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};

use parking_lot::Mutex;

/// A UDP socket reserves the TCP port of the same number, also against the other test processes. So no test takes the
/// port of a server that another test has killed and will start again.
static RESERVED: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());

/// A free port on 127.0.0.1 that no running test process has handed out before.
///
/// The port lies below the range from which the kernel takes client ports. A port of that range
/// could be taken by any outgoing connection while its server is down, even by a client that
/// reconnects to the port itself.
///
/// Another program may still take the port before its server does, so starting a server retries
/// with another port.
///
/// # Panics
///
/// When no port is free.
#[must_use]
pub fn free_port() -> u16 {
    let below = first_ephemeral_port();
    for _ in 0..1000 {
        let port = fastrand::u16(10_000..below);
        let address = (Ipv4Addr::LOCALHOST, port);
        if let Ok(reservation) = UdpSocket::bind(address)
            && TcpListener::bind(address).is_ok()
        {
            RESERVED.lock().push(reservation);
            return port;
        }
    }
    panic!("no free port between 10000 and {below}");
}

fn first_ephemeral_port() -> u16 {
    std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range")
        .ok()
        .and_then(|range| range.split_whitespace().next()?.parse().ok())
        .filter(|first| *first > 11_000)
        .unwrap_or(32_768)
}
