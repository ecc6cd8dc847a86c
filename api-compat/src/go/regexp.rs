//! Compiles the regular expressions that clients send.
//!
//! **Invariant**: no pattern takes more memory than its caller allows, or more stack than a thread has.

use regex::bytes::RegexBuilder;

/// The maximum nesting depth of groups and repetitions. The compiler is recursive, and the `regex` crate's default
/// limit overflows the stack in unoptimised builds.
const NESTING_MAX: u32 = 50;

/// Prepares a pattern. Classes such as `\w` are ASCII, as in Go.
pub(crate) fn builder(pattern: &str, max_bytes: usize) -> RegexBuilder {
    let mut builder = RegexBuilder::new(pattern);
    builder
        .unicode(false)
        .size_limit(max_bytes)
        .nest_limit(NESTING_MAX);
    builder
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deeply_nested_pattern_is_rejected() {
        let compiles = |depth| {
            builder(&format!("a{}", "+".repeat(depth)), 1 << 20)
                .build()
                .is_ok()
        };
        assert_eq!([50, 51, 240].map(compiles), [true, false, false]);
    }
}
