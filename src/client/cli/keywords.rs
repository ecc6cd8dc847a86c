//! The parser for options that take one of a few keywords.

use clap::builder::{PossibleValuesParser, TypedValueParser};

/// Returns the keyword in lower case. The option also needs `ignore_case = true`.
pub(super) fn one_of<const N: usize>(
    keywords: [&'static str; N],
) -> impl TypedValueParser<Value = String> {
    PossibleValuesParser::new(keywords).map(|word| word.to_ascii_lowercase())
}
