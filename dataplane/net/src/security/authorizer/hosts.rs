//! The host of an ACL: `*`, one address as Java prints it, or a CIDR range.

use control_api::security::acl::WILDCARD;
use std::net::IpAddr;

/// `address` is canonical: an IPv4 client of an IPv6 socket has its IPv4 address.
pub(super) fn matches(host: &str, address: IpAddr) -> bool {
    if host == WILDCARD {
        return true;
    }
    match host.split_once('/') {
        Some((network, bits)) => is_in_range(network, bits, address).unwrap_or(false),
        // Kafka compares text, so `::1` matches nothing.
        None => host.parse::<IpAddr>() == Ok(address) && host == java_text(address),
    }
}

/// As `InetAddress.getHostAddress` prints it: IPv6 has all eight groups, in lower case and without leading zeros.
pub(super) fn java_text(address: IpAddr) -> String {
    match address.to_canonical() {
        IpAddr::V4(address) => address.to_string(),
        IpAddr::V6(address) => address.segments().map(|it| format!("{it:x}")).join(":"),
    }
}

/// `None` for a range that is malformed or of the other address family.
fn is_in_range(network: &str, bits: &str, address: IpAddr) -> Option<bool> {
    let (equal_bits, bits_max) = match (network.parse::<IpAddr>().ok()?, address) {
        (IpAddr::V4(one), IpAddr::V4(other)) => {
            ((one.to_bits() ^ other.to_bits()).leading_zeros(), u32::BITS)
        }
        (IpAddr::V6(one), IpAddr::V6(other)) => (
            (one.to_bits() ^ other.to_bits()).leading_zeros(),
            u128::BITS,
        ),
        _ => return None,
    };
    let bits = bits.parse::<u32>().ok().filter(|bits| *bits <= bits_max)?;
    Some(equal_bits >= bits)
}
