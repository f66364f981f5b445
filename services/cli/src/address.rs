//! Finds the address at which other machines reach this one.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs as _, UdpSocket};

use anyhow::{Context as _, Result, bail};
use if_addrs::Interface;
use ipnet::IpNet;
use runtime::net::host_name;

/// Addresses that are reserved for documentation, so that the default route leads to them.
const DISTANT_PEERS: [&str; 2] = ["203.0.113.1:9", "[2001:db8::1]:9"];

/// Returns an address of this machine that is not loopback, if it has one. The candidates are, in this order:
///
/// 1. the source address of a connection to one of `peer_urls`
/// 2. the addresses of the host name
/// 3. the source address of the default route
pub(crate) fn own_ip(peer_urls: &[String], is_usable: impl Fn(&IpAddr) -> bool) -> IpAddr {
    let peers = peer_urls.iter().filter_map(|url| url.rsplit("://").next());
    let candidates = peers
        .filter_map(source_ip)
        .chain(std::iter::once_with(host_name).flat_map(|name| local_ips(&name)))
        .chain(DISTANT_PEERS.into_iter().filter_map(source_ip));

    candidates.filter(is_usable).find(|ip| !ip.is_loopback()).unwrap_or_else(|| {
        tracing::warn!("found no address that other machines reach, using loopback: set --advertise");
        Ipv4Addr::LOCALHOST.into()
    })
}

/// Returns the address of this machine on an interface, in a subnet, or of a host. Interfaces prefer IPv4.
pub(crate) fn select_ip(selector: &str) -> Result<IpAddr> {
    let interfaces = if_addrs::get_if_addrs();
    let is_selected = |interface: &&Interface| match selector.parse::<IpNet>() {
        Ok(subnet) => subnet.contains(&interface.ip()),
        Err(_) => interface.name == selector,
    };
    if let Some(ip) = interfaces.iter().flatten().filter(is_selected).map(Interface::ip).min_by_key(IpAddr::is_ipv6) {
        return Ok(ip);
    }
    if !selector.contains('/')
        && let Some(ip) = local_ips(selector).first()
    {
        return Ok(*ip);
    }

    let interfaces = interfaces.context("cannot list the interfaces: pass an IP address of this machine")?;
    let known: Vec<_> = interfaces.iter().map(|interface| format!("{} ({})", interface.name, interface.ip())).collect();
    bail!(
        "expected an interface, a subnet, a name or an IP address of this machine, without a port; it has {}",
        known.join(", ")
    )
}

/// Returns those addresses of a host that belong to this machine.
fn local_ips(host: &str) -> Vec<IpAddr> {
    let ips = (host, 0).to_socket_addrs().into_iter().flatten().map(|address| address.ip());
    ips.filter(|ip| !ip.is_unspecified() && UdpSocket::bind((*ip, 0)).is_ok()).collect()
}

/// Returns the address that a worker registers. It has no wildcard, and the bound port in place of 0.
pub(crate) fn advertised(advertise: Option<&str>, bound: SocketAddr, etcd_urls: &[String]) -> String {
    let address = match advertise {
        None => bound.to_string(),
        Some(address) => match address.strip_suffix(":0") {
            Some(host) => format!("{host}:{}", bound.port()),
            None => address.to_owned(),
        },
    };

    match address.parse::<SocketAddr>() {
        Ok(socket) if socket.ip().is_unspecified() && bound.ip().is_unspecified() => {
            SocketAddr::new(own_ip(etcd_urls, |ip| ip.is_ipv4() || bound.is_ipv6()), socket.port()).to_string()
        }
        Ok(socket) if socket.ip().is_unspecified() => SocketAddr::new(bound.ip(), socket.port()).to_string(),
        _ => address,
    }
}

/// Returns the address from which this machine would send to a peer. It only asks the routing table, and sends nothing.
fn source_ip(peer: &str) -> Option<IpAddr> {
    let peer = peer.to_socket_addrs().ok()?.next()?;
    let any: IpAddr = if peer.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(peer).ok()?;
    Some(socket.local_addr().ok()?.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_selected_by_its_interface_its_subnet_or_itself() {
        let interface = if cfg!(target_os = "macos") { "lo0" } else { "lo" };
        for selector in [interface, "127.0.0.0/8", "127.0.0.9/24", "127.0.0.1"] {
            assert_eq!(select_ip(selector).unwrap(), Ipv4Addr::LOCALHOST, "{selector}");
        }
        for selector in ["203.0.113.0/24", "127.0.0.0/33", "0.0.0.0"] {
            assert!(select_ip(selector).unwrap_err().to_string().contains("(127.0.0.1)"), "{selector}");
        }
    }

    #[test]
    fn a_registered_address_has_a_host_and_a_port() {
        let bound = "127.0.0.1:7610".parse().unwrap();
        for (advertise, expected) in [
            (None, "127.0.0.1:7610"),
            (Some("node-1:0"), "node-1:7610"),
            (Some("node-1:80"), "node-1:80"),
            (Some("0.0.0.0:0"), "127.0.0.1:7610"),
        ] {
            assert_eq!(advertised(advertise, bound, &[]), expected);
        }
    }
}
