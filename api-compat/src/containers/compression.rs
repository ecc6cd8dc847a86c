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

/// For each byte, the set of entries that have it after their first quote, as a bit mask.
static CANDIDATES: [u32; 256] = {
    let mut table = [0; 256];
    let mut entry = 0;
    while entry < DICTIONARY.len() {
        table[DICTIONARY[entry].as_bytes()[1] as usize] |= 1 << entry;
        entry += 1;
    }
    table
};

/// Compresses compact JSON and appends it to `out`.
pub(crate) fn compress(json: &[u8], out: &mut Vec<u8>) {
    let mut copied = 0;
    let mut at = 0;
    while let Some(&byte) = json.get(at) {
        let entry = (byte == b'"').then(|| entry_at(&json[at..])).flatten();
        let end = at + entry.map_or(1, |(_, length)| length);
        if entry.is_some() || is_code(byte) {
            out.extend_from_slice(&json[copied..at]);
            out.extend(entry.map(|(code, _)| code));
            copied = end;
        }
        at = end;
    }
    out.extend_from_slice(&json[copied..]);
}

/// Returns the code and the length of the first entry with which `json` begins.
fn entry_at(json: &[u8]) -> Option<(u8, usize)> {
    let mut candidates = CANDIDATES[usize::from(*json.get(1)?)];
    while let Some(fragment) = DICTIONARY.get(candidates.trailing_zeros() as usize) {
        if json.starts_with(fragment.as_bytes()) {
            return Some((candidates.trailing_zeros() as u8 + 1, fragment.len()));
        }
        candidates &= candidates - 1;
    }
    None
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
        let mut encoded = Vec::new();
        let mut long = Vec::new();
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
