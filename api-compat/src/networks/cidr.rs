//! Parses subnets in CIDR notation.
//!
//! The prefix length is parsed separately, because [`IpNet`]'s own parser rejects spellings such as `/008`, which
//! stored specs may contain.

use ipnet::IpNet;

/// Parses `10.0.0.0/8`. Host bits are allowed and preserved.
pub(crate) fn parse(text: &str) -> Option<IpNet> {
    let (address, prefix) = text.split_once('/')?;
    IpNet::new(address.parse().ok()?, prefix.parse().ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requires_a_strict_address_and_a_prefix_length() {
        for (text, expected) in [
            ("10.0.0.1/8", Some("10.0.0.1/8")),
            ("10.0.0.0/008", Some("10.0.0.0/8")),
            ("fd00::1/128", Some("fd00::1/128")),
            ("010.0.0.0/8", None),
            ("10.0.0.0/33", None),
            ("fd00::/256", None),
            ("10.0.0.0", None),
        ] {
            let actual = parse(text).map(|subnet| subnet.to_string());
            assert_eq!(actual.as_deref(), expected, "{text}");
        }
    }
}
