//! Dictionary compression for container list items, so that 100,000 of them take little memory.
//!
//! A byte below 32 encodes an entry of [`DICTIONARY`]. JSON allows such bytes only between tokens, so compact JSON has
//! none.
//!
//! **Invariant**: compression of compact JSON is lossless.

/// The most common fragments in the output of engines 20.10 to 29. The first match wins.
const DICTIONARY: [&str; 31] = [
    r#""IPAMConfig":null,"Links":null,"Aliases":null,"MacAddress":""#,
    r#""IPAMConfig":null,"Links":null,"Aliases":null,"DriverOpts":null,"GwPriority":0,"NetworkID":""#,
    r#""IPAMConfig":null,"Links":null,"Aliases":null,"NetworkID":""#,
    r#""IPAMConfig":{},"Links":null,"Aliases":null,"#,
    r#""DriverOpts":null,"GwPriority":0,"NetworkID":""#,
    r#""DriverOpts":null,"NetworkID":""#,
    r#""IPv6Gateway":"","GlobalIPv6Address":"","GlobalIPv6PrefixLen":0,"MacAddress":""#,
    r#""IPv6Gateway":"","GlobalIPv6Address":"","GlobalIPv6PrefixLen":0,"DNSNames":null}"#,
    r#""IPv6Gateway":"","GlobalIPv6Address":"","GlobalIPv6PrefixLen":0,"#,
    r#""DriverOpts":null}"#,
    r#""EndpointID":""#,
    r#""Gateway":""#,
    r#""IPAddress":""#,
    r#""IPPrefixLen":"#,
    r#""HostConfig":{"NetworkMode":"bridge"},"#,
    r#""HostConfig":{"NetworkMode":""#,
    r#""NetworkSettings":{"Networks":{""#,
    r#""ImageID":"sha256:"#,
    r#""Names":["/"#,
    r#""Command":""#,
    r#""Created":"#,
    r#""Ports":["#,
    r#""Labels":{""#,
    r#""Mounts":["#,
    r#""PrivatePort":"#,
    r#""PublicPort":"#,
    r#""Type":"volume","Name":""#,
    r#""Driver":"local","Mode":""#,
    r#""Propagation":"","#,
    r#""com.docker.compose."#,
    r#""com.flotilla.node":""#,
];

/// Compresses compact JSON and appends it to `out`.
pub(crate) fn compress(json: &[u8], out: &mut Vec<u8>) {
    let mut rest = json;
    while let Some(quote) = memchr::memchr(b'"', rest) {
        let (before, from) = rest.split_at(quote);
        out.extend(before.iter().filter(|byte| !is_code(**byte)));
        let is_prefix = |fragment: &&str| from.starts_with(fragment.as_bytes());
        let found = (1..)
            .zip(DICTIONARY)
            .find(|(_, fragment)| is_prefix(fragment));
        let (encoded, length) =
            found.map_or((b'"', 1), |(encoded, fragment)| (encoded, fragment.len()));
        out.push(encoded);
        rest = &from[length..];
    }
    out.extend(rest.iter().filter(|byte| !is_code(**byte)));
}

/// Decompresses JSON and appends it to `out`.
pub(crate) fn decompress(encoded: &[u8], out: &mut Vec<u8>) {
    let mut rest = encoded;
    while let Some(index) = rest.iter().position(|byte| is_code(*byte)) {
        out.extend_from_slice(&rest[..index]);
        let fragment = DICTIONARY.get(usize::from(rest[index]).wrapping_sub(1));
        out.extend_from_slice(fragment.unwrap_or(&"").as_bytes());
        rest = &rest[index + 1..];
    }
    out.extend_from_slice(rest);
}

const fn is_code(byte: u8) -> bool {
    byte < b' '
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn round_trip(json: &str) -> (usize, String) {
        let (mut encoded, mut long) = (Vec::new(), Vec::new());
        compress(json.as_bytes(), &mut encoded);
        decompress(&encoded, &mut long);
        (encoded.len(), String::from_utf8(long).expect("text"))
    }

    #[test]
    fn endpoints_compress_well() {
        let endpoint = concat!(
            r#"{"bridge":{"IPAMConfig":null,"Links":null,"Aliases":null,"MacAddress":"02:42:ac:11:00:02","DriverOpts":null,"#,
            r#""GwPriority":0,"NetworkID":"1b00","EndpointID":"2c00","Gateway":"172.17.0.1","IPAddress":"172.17.0.2","#,
            r#""IPPrefixLen":16,"IPv6Gateway":"","GlobalIPv6Address":"","GlobalIPv6PrefixLen":0,"DNSNames":null}}"#
        );
        let (length, back) = round_trip(endpoint);
        assert_eq!(back, endpoint);
        assert!(length < 90, "{length} of {}", endpoint.len());
    }

    #[test]
    fn control_bytes_are_dropped() {
        assert_eq!(round_trip("a\u{1}b\u{1f}\"\n").1, "ab\"");
    }

    proptest! {
        #[test]
        fn arbitrary_text_round_trips(words in proptest::collection::vec(0usize..40, 0..9), other in "[ -~é]{0,9}") {
            let text: Vec<_> = words.iter().map(|word| DICTIONARY.get(*word).unwrap_or(&other.as_str()).to_string()).collect();
            let text = text.concat();
            prop_assert_eq!(round_trip(&text).1, text);
        }
    }
}
