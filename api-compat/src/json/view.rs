//! Reads JSON bytes without building a tree: values are spans of the original text.
//!
//! The whole text is checked once. Then a [`View`] walks it lazily and borrows strings that need no unescaping.
//!
//! **Invariant**: a view only exists over validated JSON, and walking one never panics.

use std::borrow::Cow;
use std::ops::Range;

use serde_json::value::RawValue;

/// The error for malformed JSON.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Malformed(#[from] serde_json::Error);

/// A value inside a JSON text.
#[derive(Clone, Copy, derive_more::Debug)]
#[debug("{}", self.as_json())]
pub struct View<'a> {
    text: &'a str,
    start: usize,
    end: usize,
}

/// A member of an object.
#[derive(Clone)]
pub struct ObjectMember<'a> {
    /// The name, unescaped.
    pub key: Cow<'a, str>,
    /// The value.
    pub value: View<'a>,
    /// The span of name, colon and value in the text.
    pub span: Range<usize>,
}

impl<'a> View<'a> {
    /// Checks that `bytes` contain exactly one JSON value, apart from whitespace.
    pub fn parse(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let whole: &RawValue = serde_json::from_slice(bytes)?;
        let start = skip_space(bytes, 0);
        let end = start + whole.get().len();
        // serde has checked these bytes, so offsets into the original text are valid.
        Ok(match std::str::from_utf8(&bytes[..end]) {
            Ok(text) => Self { text, start, end },
            Err(_) => Self {
                text: whole.get(),
                start: 0,
                end: whole.get().len(),
            },
        })
    }

    /// Returns the value's byte range in the source text.
    pub fn span(&self) -> Range<usize> {
        self.start..self.end
    }

    /// Returns the value's raw JSON.
    pub fn as_json(&self) -> &'a str {
        &self.text[self.start..self.end]
    }

    /// Returns the text up to the end of the outermost value.
    pub(crate) fn text(&self) -> &'a str {
        self.text
    }

    /// Returns true if the value is `null`.
    pub fn is_null(&self) -> bool {
        self.as_json() == "null"
    }

    /// Returns true if the value is an object.
    pub fn is_object(&self) -> bool {
        self.as_json().starts_with('{')
    }

    /// Returns true if the value is an array.
    pub fn is_array(&self) -> bool {
        self.as_json().starts_with('[')
    }

    /// Iterates over an object's members in order. Yields nothing for other values.
    pub fn members(&self) -> impl Iterator<Item = ObjectMember<'a>> + use<'a> {
        let view = *self;
        let mut at = self.first_item('{');
        std::iter::from_fn(move || {
            let start = at?;
            let (key, end) = view.key_at(start);
            let colon = skip_space(view.bytes(), end);
            let value = view.value_at(skip_space(view.bytes(), colon + 1));
            at = view.next_item(value.end);
            Some(ObjectMember {
                key,
                value,
                span: start..value.end,
            })
        })
    }

    /// Iterates over an array's elements in order. Yields nothing for other values.
    pub fn elements(&self) -> impl Iterator<Item = Self> + use<'a> {
        let view = *self;
        let mut at = self.first_item('[');
        std::iter::from_fn(move || {
            let value = view.value_at(at?);
            at = view.next_item(value.end);
            Some(value)
        })
    }

    /// Returns the first member called `key`; `null` counts as absent.
    pub fn get(&self, key: &str) -> Option<Self> {
        self.members()
            .find(|member| member.key == key)
            .map(|member| member.value)
            .filter(|value| !value.is_null())
    }

    /// Like [`Self::get`] for each of `keys`, in one pass over the object.
    pub fn get_many<const N: usize>(&self, keys: [&str; N]) -> [Option<Self>; N] {
        let mut found = [None; N];
        for member in self.members() {
            for (key, value) in keys.iter().zip(&mut found) {
                if member.key == *key {
                    value.get_or_insert(member.value);
                }
            }
        }
        found.map(|value| value.filter(|value| !value.is_null()))
    }

    /// Returns the member called `key`, ignoring case, as Go's decoder matches the fields of a struct. `null` counts as
    /// absent. The engine decodes request bodies this way. [`Self::repeated_field`] finds names that occur twice.
    pub fn get_folded(&self, key: &str) -> Option<Self> {
        self.member_folded(key)
            .map(|member| member.value)
            .filter(|value| !value.is_null())
    }

    /// Like [`Self::get_folded`], but returns the whole member, even if it is `null`.
    pub fn member_folded(&self, key: &str) -> Option<ObjectMember<'a>> {
        self.members()
            .find(|member| is_same_field(&member.key, key))
    }

    /// Returns a name that occurs twice, ignoring case. Go would take the last member or merge both, so a reader of
    /// only one of them could be deceived.
    pub fn repeated_field(&self) -> Option<Cow<'a, str>> {
        let mut seen = std::collections::BTreeSet::new();
        self.members()
            .find(|member| !seen.insert(fold(&member.key)))
            .map(|member| member.key)
    }

    /// Returns a name that occurs twice, in the same case.
    pub fn repeated_key(&self) -> Option<Cow<'a, str>> {
        let mut seen = std::collections::BTreeSet::new();
        self.members()
            .find(|member| !seen.insert(member.key.clone()))
            .map(|member| member.key)
    }

    /// Returns the nested member at `path`.
    pub fn at(&self, path: &[&str]) -> Option<Self> {
        path.iter().try_fold(*self, |value, key| value.get(key))
    }

    /// Returns the value if it is a string.
    pub fn str(&self) -> Option<Cow<'a, str>> {
        let json = self.as_json();
        let inner = json.strip_prefix('"')?.strip_suffix('"')?;
        if inner.contains('\\') {
            // A lone surrogate is well-formed JSON but invalid Unicode. As in Go, it becomes the replacement character.
            return Some(
                serde_json::from_str(json)
                    .map_or_else(|_| Cow::Owned(unescape_lossy(inner)), Cow::Owned),
            );
        }
        Some(Cow::Borrowed(inner))
    }

    /// Returns the value if it is an integer.
    pub fn i64(&self) -> Option<i64> {
        self.as_json().parse().ok()
    }

    /// Returns the value if it is a boolean.
    pub fn bool(&self) -> Option<bool> {
        self.as_json().parse().ok()
    }

    /// Returns the string member `key`, or an empty string.
    pub fn text_of(&self, key: &str) -> Cow<'a, str> {
        self.get(key)
            .and_then(|value| value.str())
            .unwrap_or_default()
    }

    /// Returns the integer member `key`, or 0.
    pub fn int_of(&self, key: &str) -> i64 {
        self.get(key)
            .and_then(|value| value.i64())
            .unwrap_or_default()
    }

    /// Returns the string members of an object; others are skipped.
    pub fn string_pairs(&self) -> impl Iterator<Item = (Cow<'a, str>, Cow<'a, str>)> + use<'a> {
        self.members()
            .filter_map(|member| Some((member.key, member.value.str()?)))
    }

    fn bytes(&self) -> &'a [u8] {
        self.text.as_bytes()
    }

    /// Returns the offset of the first member or element.
    fn first_item(&self, open: char) -> Option<usize> {
        if !self.as_json().starts_with(open) {
            return None;
        }
        let at = skip_space(self.bytes(), self.start + 1);
        (!matches!(self.bytes().get(at), Some(b'}' | b']') | None)).then_some(at)
    }

    /// Returns the offset of the item after the one that ends at `end`.
    fn next_item(&self, end: usize) -> Option<usize> {
        let comma = skip_space(self.bytes(), end);
        (self.bytes().get(comma) == Some(&b',')).then(|| skip_space(self.bytes(), comma + 1))
    }

    /// Returns the name that begins at `start`, and its end. One without escapes is scanned only once.
    fn key_at(&self, start: usize) -> (Cow<'a, str>, usize) {
        let rest = &self.text[start + 1..];
        match find_quote_or_backslash(rest.as_bytes()) {
            Some(length) if rest.as_bytes()[length] == b'"' => {
                (Cow::Borrowed(&rest[..length]), start + length + 2)
            }
            _ => {
                let key = self.value_at(start);
                (key.str().unwrap_or_default(), key.end)
            }
        }
    }

    fn value_at(&self, start: usize) -> Self {
        Self {
            text: self.text,
            start,
            end: end_of_value(self.bytes(), start),
        }
    }
}

/// Folds the case of field names as Go does: ASCII letters, and the two other characters that fold to one.
pub(crate) fn fold(key: &str) -> String {
    match key.is_ascii() {
        true => key.to_ascii_lowercase(),
        false => folded(key).collect(),
    }
}

fn is_same_field(one: &str, other: &str) -> bool {
    match one.is_ascii() && other.is_ascii() {
        true => one.eq_ignore_ascii_case(other),
        false => folded(one).eq(folded(other)),
    }
}

fn folded(key: &str) -> impl Iterator<Item = char> {
    key.chars().map(|c| match c {
        '\u{17f}' => 's',
        '\u{212a}' => 'k',
        c => c.to_ascii_lowercase(),
    })
}

/// Removes the whitespace between JSON tokens.
pub fn compact(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    let bytes = json.as_bytes();
    let mut copied = 0;
    let mut at = 0;
    while let Some(byte) = bytes.get(at) {
        at = match byte {
            b'"' => end_of_string(bytes, at),
            b' ' | b'\t' | b'\r' | b'\n' => {
                out.push_str(&json[copied..at]);
                copied = skip_space(bytes, at);
                copied
            }
            _ => at + 1,
        };
    }
    out + &json[copied..]
}

fn skip_space(bytes: &[u8], from: usize) -> usize {
    let space = |byte: &u8| matches!(byte, b' ' | b'\t' | b'\r' | b'\n');
    from + bytes
        .get(from..)
        .unwrap_or_default()
        .iter()
        .take_while(|byte| space(byte))
        .count()
}

#[inline]
fn end_of_string(bytes: &[u8], start: usize) -> usize {
    let mut at = start + 1;
    while let Some(step) = bytes.get(at..).and_then(find_quote_or_backslash) {
        at += step;
        if bytes[at] == b'"' {
            return at + 1;
        }
        at += 2;
    }
    bytes.len()
}

/// Most strings are short, and for those one comparison of 16 bytes costs less than a call of `memchr`.
#[inline]
fn find_quote_or_backslash(bytes: &[u8]) -> Option<usize> {
    const ONES: u128 = u128::MAX / 0xff;
    if let Some(first) = bytes.first_chunk() {
        let word = u128::from_le_bytes(*first);
        // Sets the top bit of the first byte that equals `byte`, and of none before it.
        let marks = |byte: u8| {
            let difference = word ^ (ONES * u128::from(byte));
            difference.wrapping_sub(ONES) & !difference & (ONES << 7)
        };
        let found = marks(b'"') | marks(b'\\');
        if found != 0 {
            return Some(found.trailing_zeros() as usize / 8);
        }
    }
    memchr::memchr2(b'"', b'\\', bytes)
}

/// Returns the end of the well-formed value that begins at `start`.
fn end_of_value(bytes: &[u8], start: usize) -> usize {
    match bytes.get(start) {
        Some(b'"') => end_of_string(bytes, start),
        Some(b'{' | b'[') => {
            let mut depth = 0_usize;
            let mut at = start;
            while let Some(byte) = bytes.get(at) {
                match byte {
                    b'"' => {
                        at = end_of_string(bytes, at);
                        continue;
                    }
                    b'{' | b'[' => depth += 1,
                    b'}' | b']' => depth -= 1,
                    _ => {}
                }
                at += 1;
                if depth == 0 {
                    return at;
                }
            }
            bytes.len()
        }
        Some(_) => {
            let rest = &bytes[start..];
            let ends =
                |byte: &u8| matches!(byte, b',' | b'}' | b']' | b' ' | b'\t' | b'\r' | b'\n');
            rest.iter()
                .position(ends)
                .map_or(bytes.len(), |length| start + length)
        }
        None => bytes.len(),
    }
}

/// Unescapes the inside of a string that holds a lone surrogate.
fn unescape_lossy(inner: &str) -> String {
    let units = inner.replace("\\\\", "\\u005c");
    let mut out = String::new();
    let mut rest = units.as_str();
    while let Some(at) = rest.find("\\u") {
        out.push_str(&rest[..at]);
        let mut wide = Vec::new();
        rest = &rest[at..];
        while let Some(unit) = rest
            .strip_prefix("\\u")
            .and_then(|r| u16::from_str_radix(r.get(..4)?, 16).ok())
        {
            wide.push(unit);
            rest = &rest[6..];
        }
        if wide.is_empty() {
            break;
        }
        for c in String::from_utf16_lossy(&wide).chars() {
            match c {
                '"' | '\\' => out.extend(['\\', c]),
                c if c < ' ' => out.push_str(&format!("\\u{:04x}", u32::from(c))),
                c => out.push(c),
            }
        }
    }
    out.push_str(rest);
    serde_json::from_str(&format!("\"{out}\"")).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::Value;

    use super::*;

    /// Rebuilds a tree from a view, so that it can be compared with what serde reads.
    fn tree(view: View<'_>) -> Value {
        if view.is_object() {
            view.members()
                .map(|member| (member.key.into_owned(), tree(member.value)))
                .collect()
        } else if view.is_array() {
            view.elements().map(tree).collect()
        } else if let Some(text) = view.str() {
            Value::String(text.into_owned())
        } else {
            serde_json::from_str(view.as_json()).expect("a number or a word")
        }
    }

    #[track_caller]
    fn check(json: &str) {
        let expected: Value = serde_json::from_str(json).expect("the example is JSON");
        assert_eq!(
            tree(View::parse(json.as_bytes()).expect("well-formed")),
            expected,
            "{json}"
        );
    }

    #[test]
    fn strings_end_at_any_offset() {
        for length in 0..40 {
            // `#` and `]` differ from a quote and a backslash in one bit.
            for (filler, last) in [("a", ""), ("#", r#"\""#), ("]", r"\\"), ("ü", r"\n")] {
                let text = filler.repeat(length);
                check(&format!(r##"["{text}{last}","#]{text}"]"##));
            }
        }
    }

    #[test]
    fn view_matches_serde_json() {
        check(r#" { "a" : [ 1 , -2.5e3,{} , [] ] , "b\n\"" : "x\\" , "ü\u00fc":null,"":true } "#);
        check("[]");
        check("\n\"}\" ");
        check("-0.5");
        assert!(View::parse(b"{\"a\":1}}").is_err());
        assert!(View::parse(b"").is_err());
        assert!(View::parse(b"\"\xff\"").is_err());
        let lone = View::parse(br#""a\ud800\n\\\"\u00e9""#)
            .expect("well-formed")
            .str();
        assert_eq!(lone.as_deref(), Some("a\u{fffd}\n\\\"é"));
    }

    #[test]
    fn values_are_found_by_path() {
        let json = br#" {"a":{"b":"x","n":7,"z":null},"l":["p"]}"#;
        let view = View::parse(json).expect("well-formed");
        let b = view.at(&["a", "b"]).expect("there");
        assert_eq!(
            (b.str().as_deref(), &json[b.span()]),
            (Some("x"), &b"\"x\""[..])
        );
        assert_eq!(view.get("a").map(|a| a.int_of("n")), Some(7));
        assert!(view.at(&["a", "z"]).is_none() && view.at(&["l", "p"]).is_none());
    }

    #[test]
    fn field_lookup_ignores_case() {
        let view = View::parse(
            "{\"image\":\"a\",\"HOSTCONFIG\":{},\"net\":1,\"lin\u{212a}s\":2}".as_bytes(),
        )
        .expect("JSON");
        assert_eq!(
            view.get_folded("Image")
                .and_then(|image| image.str())
                .as_deref(),
            Some("a")
        );
        assert!(view.get_folded("HostConfig").is_some() && view.get_folded("Links").is_some());
        assert_eq!(view.repeated_field(), None);
        let twice = View::parse(b"{\"Image\":1,\"x\":2,\"image\":3}").expect("JSON");
        assert_eq!(twice.repeated_field().as_deref(), Some("image"));
    }

    #[test]
    fn compact_preserves_whitespace_in_strings() {
        assert_eq!(
            compact(" { \"a b\" : [ 1 , \"\\\" \" ] }\n"),
            r#"{"a b":[1,"\" "]}"#
        );
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..60)) {
            if let Ok(view) = View::parse(&bytes) { tree(view); }
        }

        #[test]
        fn malformed_json_does_not_panic(text in r#"[\[\]{}:,"\\u0d8a1e \-.tfnr]{0,40}"#) {
            let _ = compact(&text);
            if let Ok(view) = View::parse(text.as_bytes()) { let _ = view.members().count(); let _ = view.str(); }
        }
    }

    #[test]
    fn get_many_agrees_with_get() {
        let text = br#"{"a":1,"a":2,"b":null,"b":3,"\u0063" : {"d":4},"":5,"e\"":6}"#;
        let view = View::parse(text).expect("JSON");
        let keys = ["e\"", "a", "b", "c", "d", "", "a"];
        let json = |value: Option<View<'static>>| value.map_or("-", |it| it.as_json());
        let expected = ["6", "1", "-", r#"{"d":4}"#, "-", "5", "1"];
        assert_eq!(view.get_many(keys).map(json), expected);
        assert_eq!(keys.map(|key| view.get(key)).map(json), expected);
    }
}
