//! Decides which addresses a statement may make this worker connect to. The check runs after name resolution, on the
//! address that is then connected to, so DNS rebinding gains nothing.
//!
//! Cloud metadata services (which hand out credentials) are always denied, as is any other link-local, multicast or
//! unspecified address. Loopback and private networks are allowed, because a gateway's neighbours are there, unless the
//! worker runs with EDGEFLOW_DENY_PRIVATE_ADDRESSES=1. That also denies the public addresses of the worker's own machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// Decides which IP addresses a table may make this worker connect to, to prevent server-side request forgery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AddressGuard {
    pub denies_private: bool,
}

/// Cloud metadata services with addresses in ranges that are otherwise allowed.
const METADATA_V4: [Ipv4Addr; 2] = [Ipv4Addr::new(100, 100, 100, 200), Ipv4Addr::new(168, 63, 129, 16)];
const METADATA_V6: Ipv6Addr = Ipv6Addr::new(0xfd20, 0xce, 0, 0, 0, 0, 0, 0x254);
/// The IPv6 prefix of AWS's internal services: metadata and container credentials.
const METADATA_V6_PREFIX: [u16; 2] = [0xfd00, 0xec2];

impl AddressGuard {
    /// Creates the address guard as the worker's environment variable `EDGEFLOW_DENY_PRIVATE_ADDRESSES` configures it.
    pub fn of_process() -> AddressGuard {
        let value = std::env::var("EDGEFLOW_DENY_PRIVATE_ADDRESSES").unwrap_or_default();
        AddressGuard { denies_private: !matches!(value.trim(), "" | "0" | "false") }
    }

    /// Checks whether the worker may connect to this address of `host`. Err: the reason, for the user.
    pub fn admit(self, host: &str, address: IpAddr) -> Result<(), String> {
        let refusal =
            |why| format!("'{host}' has the address {address}, which this worker is not allowed to connect to ({why})");
        self.check(address).map_err(refusal)?;

        if self.denies_private {
            // Listed for each connection, because a machine's addresses change while the worker runs.
            let own_addresses = list_own_addresses()
                .map_err(|error| format!("cannot list this machine's addresses to check '{host}': {error}"))?;
            check_not_own(address, &own_addresses).map_err(refusal)?;
        }
        Ok(())
    }

    /// Err: the kind of address, which is why it is denied.
    fn check(self, address: IpAddr) -> Result<(), &'static str> {
        match address {
            IpAddr::V4(v4) => self.check_v4(v4),
            IpAddr::V6(v6) => match inner_v4(v6) {
                Some(v4) => self.check_v4(v4),
                None => self.check_v6(v6),
            },
        }
    }

    fn check_v4(self, v4: Ipv4Addr) -> Result<(), &'static str> {
        let [a, b, c, _] = v4.octets();
        if v4.is_link_local() || METADATA_V4.contains(&v4) {
            return Err("link-local, or a cloud's metadata service");
        }
        if a == 0 || v4.is_multicast() || v4.is_broadcast() || a >= 240 {
            return Err("not a unicast address");
        }

        let shared = a == 100 && b & 0xc0 == 64;
        let special = (a == 192 && b == 0 && c == 0) || (a == 198 && b & 0xfe == 18);
        if self.denies_private && (v4.is_loopback() || v4.is_private() || shared || special) {
            return Err("this machine or a private network");
        }
        Ok(())
    }

    fn check_v6(self, v6: Ipv6Addr) -> Result<(), &'static str> {
        if v6.is_unicast_link_local() || v6 == METADATA_V6 || v6.segments()[..2] == METADATA_V6_PREFIX {
            return Err("link-local, or a cloud's metadata service");
        }
        if v6.is_unspecified() || v6.is_multicast() {
            return Err("not a unicast address");
        }
        let site_local = v6.segments()[0] & 0xffc0 == 0xfec0;
        if self.denies_private && (v6.is_loopback() || v6.is_unique_local() || site_local) {
            return Err("this machine or a private network");
        }
        Ok(())
    }
}

/// Lists the addresses of this machine's network interfaces.
fn list_own_addresses() -> std::io::Result<Vec<IpAddr>> {
    Ok(if_addrs::get_if_addrs()?.iter().map(if_addrs::Interface::ip).collect())
}

/// Err: `address` is one of `own_addresses`, or embeds one.
fn check_not_own(address: IpAddr, own_addresses: &[IpAddr]) -> Result<(), &'static str> {
    let embedded = match address {
        IpAddr::V4(_) => None,
        IpAddr::V6(v6) => inner_v4(v6).map(IpAddr::V4),
    };

    if own_addresses.iter().any(|own| *own == address || Some(*own) == embedded) {
        return Err("this machine; unset EDGEFLOW_DENY_PRIVATE_ADDRESSES on the worker to allow it");
    }
    Ok(())
}

/// The IPv4 address embedded in an IPv6 address: mapped, compatible, translated (NAT64) or 6to4.
fn inner_v4(v6: Ipv6Addr) -> Option<Ipv4Addr> {
    let of = |high: u16, low: u16| Ipv4Addr::from((u32::from(high) << 16) | u32::from(low));
    match v6.segments() {
        [0, 0, 0, 0, 0, 0xffff, high, low] | [0x64, 0xff9b, 0, 0, 0, 0, high, low] => Some(of(high, low)),
        [0, 0, 0, 0, 0, 0, high, low] if high != 0 || low > 1 => Some(of(high, low)),
        [0x2002, high, low, ..] => Some(of(high, low)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn verdict(guard: AddressGuard, text: &str) -> Result<(), &'static str> {
        guard.check(text.parse().expect("an address"))
    }

    #[test]
    fn metadata_services_and_non_unicast_addresses_are_always_denied() {
        for denies_private in [false, true] {
            for text in [
                "169.254.169.254",
                "169.254.0.1",
                "100.100.100.200",
                "168.63.129.16",
                "0.0.0.0",
                "0.1.2.3",
                "224.0.0.1",
                "255.255.255.255",
                "240.0.0.1",
                "fe80::1",
                "febf::1",
                "fd00:ec2::254",
                "fd00:ec2::23",
                "fd20:ce::254",
                "::",
                "ff02::1",
                "::ffff:169.254.169.254",
                "::169.254.169.254",
                "64:ff9b::169.254.169.254",
                "2002:a9fe:a9fe::1",
            ] {
                assert!(verdict(AddressGuard { denies_private }, text).is_err(), "{text}");
            }
        }
    }

    #[test]
    fn private_addresses_are_allowed_unless_denied() {
        for text in [
            "127.0.0.1",
            "127.9.9.9",
            "10.1.2.3",
            "172.16.0.1",
            "172.31.255.255",
            "192.168.1.1",
            "100.64.0.1",
            "192.0.0.8",
            "198.18.0.1",
            "198.19.255.255",
            "::1",
            "fc00::1",
            "fd12::1",
            "fec0::1",
            "::ffff:10.0.0.1",
            "64:ff9b::10.0.0.1",
        ] {
            assert_eq!(verdict(AddressGuard { denies_private: false }, text), Ok(()), "{text}");
            assert_eq!(
                verdict(AddressGuard { denies_private: true }, text),
                Err("this machine or a private network"),
                "{text}"
            );
        }
    }

    #[test]
    fn public_addresses_of_this_machine_are_recognized() {
        let parse = |text: &str| text.parse::<IpAddr>().expect("an address");
        let own_addresses = ["203.0.113.5", "2001:db8::5"].map(parse);

        for text in ["203.0.113.5", "2001:db8::5", "::ffff:203.0.113.5", "64:ff9b::203.0.113.5"] {
            assert!(check_not_own(parse(text), &own_addresses).is_err(), "{text}");
        }
        for text in ["203.0.113.6", "2001:db8::6", "::ffff:203.0.113.6"] {
            assert_eq!(check_not_own(parse(text), &own_addresses), Ok(()), "{text}");
        }
    }

    #[test]
    fn every_address_of_this_machine_is_denied_with_private_ones() {
        let own_addresses = list_own_addresses().expect("the interfaces");
        assert!(own_addresses.contains(&Ipv4Addr::LOCALHOST.into()), "{own_addresses:?}");

        for address in own_addresses {
            assert!(AddressGuard { denies_private: true }.admit("host", address).is_err(), "{address}");
        }
    }

    #[test]
    fn public_addresses_are_allowed() {
        for text in
            ["1.1.1.1", "172.32.0.1", "192.169.0.1", "100.128.0.1", "198.20.0.1", "2606:4700::1111", "64:ff9b::1.1.1.1"]
        {
            assert_eq!(verdict(AddressGuard { denies_private: true }, text), Ok(()), "{text}");
        }
    }
}
