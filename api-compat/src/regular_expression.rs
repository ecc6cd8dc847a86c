//! Compiles the regular expressions that clients send.
//!
//! **Invariant**: no pattern takes more memory than its caller allows, or more stack than a thread has.

use regex::bytes::RegexBuilder;

/// Limit for groups and repetitions within each other. The compiler recurses for each, and the crate's own limit overflows the
/// stack of a build without optimisation.
const NESTED_MAX: u32 = 50;

/// Prepares a pattern. Classes such as `\w` are ASCII, as in Go.
pub(crate) fn builder(pattern: &str, max_bytes: usize) -> RegexBuilder {
    let mut builder = RegexBuilder::new(pattern);
    builder
        .unicode(false)
        .size_limit(max_bytes)
        .nest_limit(NESTED_MAX);
    builder
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_that_is_nested_too_deeply_is_refused() {
        let compiles = |depth| {
            builder(&format!("a{}", "+".repeat(depth)), 1 << 20)
                .build()
                .is_ok()
        };
        assert_eq!([50, 51, 240].map(compiles), [true, false, false]);
    }
}
