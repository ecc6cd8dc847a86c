//! Parses `--platform` as an engine does: `linux/amd64`, `linux/arm64/v8`, `amd64`, and aliases.
//!
//! Source: containerd `platforms.Parse`. Engines use its operating system and architecture to choose an image.
//!
//! **Invariant**: a string that an engine rejects, or that denotes the engine's own platform, does not constrain
//! placement.

/// Parses a platform into Docker's names for its operating system and architecture.
pub fn parse(text: &str) -> Option<(String, String)> {
    let text = text.to_ascii_lowercase();
    let parts: Vec<&str> = text.split('/').collect();
    let is_word = |part: &&str| {
        let is_word_char = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
        !part.is_empty() && part.chars().all(is_word_char)
    };
    if !parts.iter().all(is_word) {
        return None;
    }
    match parts.as_slice() {
        [arch] => {
            let arch = architecture(arch);
            let is_known = ARCHITECTURES.contains(&arch);
            is_known.then(|| ("linux".to_owned(), arch.to_owned()))
        }
        [os, arch] | [os, arch, _] => Some((system(os).to_owned(), architecture(arch).to_owned())),
        _ => None,
    }
}

/// The architectures that engines run on.
const ARCHITECTURES: [&str; 9] = [
    "386", "amd64", "arm", "arm64", "loong64", "mips64le", "ppc64le", "riscv64", "s390x",
];

fn system(name: &str) -> &str {
    match name {
        "macos" => "darwin",
        other => other,
    }
}

/// Normalises an architecture to Docker's name.
fn architecture(name: &str) -> &str {
    match name {
        "i386" => "386",
        "x86_64" | "x86-64" => "amd64",
        "aarch64" => "arm64",
        "armhf" | "armel" => "arm",
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn platform_aliases_are_normalised() {
        let check = |text: &str, expected: Option<&str>| {
            let actual = parse(text).map(|(os, arch)| format!("{os}/{arch}"));
            assert_eq!(actual.as_deref(), expected, "{text}");
        };
        check("linux/amd64", Some("linux/amd64"));
        check("linux/amd64/v2", Some("linux/amd64"));
        check("Linux/x86_64", Some("linux/amd64"));
        check("linux/x86-64", Some("linux/amd64"));
        check("linux/aarch64", Some("linux/arm64"));
        check("linux/arm64/v8", Some("linux/arm64"));
        check("linux/armhf", Some("linux/arm"));
        check("linux/arm/v7", Some("linux/arm"));
        check("linux/i386", Some("linux/386"));
        check("arm64", Some("linux/arm64"));
        check("x86_64", Some("linux/amd64"));
        check("windows/amd64", Some("windows/amd64"));
        check("macos/arm64", Some("darwin/arm64"));
        check("linux/other", Some("linux/other"));
        // The engine's own platform, or a string that engines reject.
        for none in [
            "",
            "linux",
            "foo",
            "linux/",
            "/amd64",
            "a/b/c/d",
            "linux/am d64",
        ] {
            check(none, None);
        }
    }
}
