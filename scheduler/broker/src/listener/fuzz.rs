//! Entry points to the listener's decoders for fuzz tests. Each panics if its decoder violates an invariant.

use std::net::{IpAddr, SocketAddr};

use windlass_core::cluster::Nonce;

use super::proxy_protocol::{FirstBytes, ProxyHeaderKey, ProxyHeaders};
use crate::clock::Clock;

/// Reads `bytes` as the start of a connection, which cannot have a valid signature. Then signs a header for
/// an address made of `bytes`. It must give that address, and must be refused if one bit is flipped.
pub fn proxy_header(bytes: &[u8]) {
    let (key, clock) = (ProxyHeaderKey::from(Nonce(7)), Clock::system());
    let (now, headers) = (clock.system_wall(), ProxyHeaders::new([key], clock));
    assert!(!matches!(headers.classify(bytes), FirstBytes::Header(..)));
    let Some((&[place, bit], rest)) = bytes.split_first_chunk() else { return };
    let v6 = rest.first_chunk::<16>().map(|ip| IpAddr::from(*ip));
    let Some(ip) = v6.or_else(|| rest.first_chunk::<4>().map(|ip| IpAddr::from(*ip))) else { return };
    let peer = SocketAddr::new(ip, u16::from_be_bytes([place, bit]));
    let header = key.header("", peer, peer, now);
    let mut received = [&header, rest].concat();
    assert_eq!(headers.classify(&received), FirstBytes::Header(header.len(), Some(peer)));
    let place = usize::from(place) % header.len();
    assert_eq!(headers.classify(&header[..place]), FirstBytes::Unfinished);
    received[place] ^= 1 << (bit % 8);
    assert!(!matches!(headers.classify(&received), FirstBytes::Header(..)));
}
