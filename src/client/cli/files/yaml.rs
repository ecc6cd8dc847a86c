//! Reads YAML with a port of libyaml. Compose's parser is one too, and both accept more styles than the specification.
//!
//! **Invariant**: the size and depth of what is read are bounded, counting each alias as a copy of its value.

use std::collections::BTreeMap;
use std::rc::Rc;

use libyaml_safer::{EventData, Parser, ScalarStyle};

/// The limit for all files that one [`Loader`] reads.
const MAX_BYTES: usize = 64 << 20;
/// What a value counts for, in addition to its text.
const NODE_BYTES: usize = 64;
const MAX_DEPTH: usize = 200;
/// Stands for `!` while the text is parsed. It is a character for private use.
const MASK: &str = "\u{10fffd}";

/// A value in a document. Aliases share it.
#[derive(Debug)]
pub(super) struct Node {
    value: Value,
    /// Counted from 1.
    pub(super) line: u64,
    /// It has the tag `!override` or `!reset`, so it is not merged with earlier files. With `!reset`, it is null.
    pub(super) replaces: bool,
    bytes: usize,
    depth: usize,
}

#[derive(Debug)]
enum Value {
    Null,
    Scalar(String),
    List(Vec<Rc<Node>>),
    /// Keys and values alternate.
    Mapping(Vec<Rc<Node>>),
}

/// Why a text cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {problem}")]
pub(super) struct InvalidYaml {
    line: u64,
    problem: &'static str,
}

/// Reads the files of one project.
#[derive(Default)]
pub(super) struct Loader {
    bytes: usize,
}

/// A value whose end has not been read yet.
struct Open {
    value: Value,
    anchor: Option<String>,
    tag: Option<String>,
    line: u64,
    /// The loader's count before this value.
    start: usize,
}

impl Loader {
    /// Returns the documents in a text.
    pub(super) fn load(&mut self, text: &str) -> Result<Vec<Rc<Node>>, InvalidYaml> {
        let text = without_panics(text);
        let mut parser = Parser::new();
        parser.set_input(text.as_bytes());
        let mut documents = Vec::new();
        let mut anchors = BTreeMap::<String, Rc<Node>>::new();
        let mut open = Vec::<Open>::new();
        for event in parser {
            let event = event.map_err(|error| InvalidYaml::new(&error, &text))?;
            let line = event.start_mark.line + 1;
            let invalid = |problem| InvalidYaml { line, problem };
            let start = self.bytes;
            let begin = |value, anchor, tag| Open {
                value,
                anchor,
                tag,
                line,
                start,
            };
            let finished = match event.data {
                EventData::SequenceStart { anchor, tag, .. } => {
                    self.bytes += NODE_BYTES;
                    open.push(begin(Value::List(Vec::new()), anchor, tag));
                    None
                }
                EventData::MappingStart { anchor, tag, .. } => {
                    self.bytes += NODE_BYTES;
                    open.push(begin(Value::Mapping(Vec::new()), anchor, tag));
                    None
                }
                EventData::SequenceEnd | EventData::MappingEnd => {
                    open.pop().map(|it| it.finish(self.bytes, &mut anchors))
                }
                EventData::Scalar {
                    anchor,
                    tag,
                    value,
                    style,
                    ..
                } => {
                    self.bytes += NODE_BYTES + value.len();
                    let scalar = begin(Value::scalar(&value, style), anchor, tag);
                    Some(scalar.finish(self.bytes, &mut anchors))
                }
                EventData::Alias { anchor } => {
                    let node = anchors.get(&anchor);
                    let node = node.ok_or_else(|| invalid("found an undefined alias"))?;
                    self.bytes += node.bytes;
                    Some(Rc::clone(node))
                }
                _ => None,
            };
            if self.bytes > MAX_BYTES {
                return Err(invalid(
                    "the project is too large with its aliases expanded",
                ));
            }
            if open.len() + finished.as_ref().map_or(0, |it| it.depth) > MAX_DEPTH {
                return Err(invalid("values are nested too deeply"));
            }
            match open.last_mut().map(|it| &mut it.value) {
                Some(Value::List(all) | Value::Mapping(all)) => all.extend(finished),
                _ => documents.extend(finished),
            }
        }
        Ok(documents)
    }
}

impl Node {
    /// Returns the text of a scalar other than null.
    pub(super) fn text(&self) -> Option<&str> {
        match &self.value {
            Value::Scalar(text) => Some(text.as_str()),
            _ => None,
        }
    }

    pub(super) fn is_mapping(&self) -> bool {
        matches!(self.value, Value::Mapping(_))
    }

    /// Returns true if it removes the value of earlier files, and sets none.
    pub(super) fn is_reset(&self) -> bool {
        self.replaces && matches!(self.value, Value::Null)
    }

    /// Returns the elements of a list. Another value is a list of one, and null is an empty one.
    pub(super) fn list(&self) -> Vec<&Self> {
        match &self.value {
            Value::Null => Vec::new(),
            Value::List(all) => all.iter().map(Rc::as_ref).collect(),
            Value::Scalar(_) | Value::Mapping(_) => vec![self],
        }
    }

    /// Returns the members of a mapping, with those that `<<` merges in.
    pub(super) fn members(&self) -> BTreeMap<&str, &Self> {
        let mut own = BTreeMap::<&str, &Self>::new();
        if let Value::Mapping(all) = &self.value {
            for [key, value] in all.as_chunks::<2>().0 {
                own.extend(key.text().map(|key| (key, &**value)));
            }
        }
        let merged = own.remove("<<").map(Self::list).unwrap_or_default();
        let merged = merged.into_iter().rev().flat_map(Self::members);
        merged.chain(own).collect()
    }

    /// Returns one of the [members](Self::members).
    pub(super) fn get(&self, key: &str) -> Option<&Self> {
        self.members().get(key).copied()
    }
}

impl Value {
    fn scalar(text: &str, style: ScalarStyle) -> Self {
        match (style, text) {
            (ScalarStyle::Plain, "" | "~" | "null" | "Null" | "NULL") => Self::Null,
            (ScalarStyle::Plain, "True" | "TRUE" | "False" | "FALSE") => {
                Self::Scalar(text.to_ascii_lowercase())
            }
            _ => Self::Scalar(text.replace(MASK, "!")),
        }
    }
}

impl Open {
    /// `end` is the loader's count after this value.
    fn finish(self, end: usize, anchors: &mut BTreeMap<String, Rc<Node>>) -> Rc<Node> {
        let inner = match &self.value {
            Value::List(all) | Value::Mapping(all) => all.iter().map(|it| it.depth).max(),
            Value::Null | Value::Scalar(_) => None,
        };
        let tag = self.tag.as_deref();
        let node = Rc::new(Node {
            value: match tag {
                Some("!reset") => Value::Null,
                _ => self.value,
            },
            line: self.line,
            replaces: matches!(tag, Some("!reset" | "!override")),
            bytes: end - self.start,
            depth: inner.unwrap_or(0) + 1,
        });
        anchors.extend(self.anchor.map(|name| (name, Rc::clone(&node))));
        node
    }
}

impl InvalidYaml {
    fn new(error: &libyaml_safer::Error, text: &str) -> Self {
        // The error for a control character has no position.
        let is_invalid = |it: char| it.is_control() && !matches!(it, '\t' | '\r' | '\u{85}');
        let searched = || text.lines().position(|it| it.contains(is_invalid));
        let line = error.problem_mark().map(|mark| mark.line);
        Self {
            line: line.unwrap_or_else(|| searched().unwrap_or(0) as u64) + 1,
            problem: error.problem(),
        }
    }
}

/// Avoids the inputs on which the parser panics: a tag directly before a comma, and a last line without a line break.
fn without_panics(text: &str) -> String {
    let mut result = String::with_capacity(text.len() + 1);
    let text = text.trim_start_matches('\u{feff}');
    for word in text.split_inclusive([' ', '\t', '\n', '\r', ',']) {
        match word.ends_with(',') {
            true => result.push_str(&word.replace('!', MASK)),
            false => result.push_str(word),
        }
    }
    if !result.ends_with('\n') {
        result.push('\n');
    }
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_styles_that_compose_accepts_are_read() {
        for (text, expected) in [
            ("s:\n  a: [\n    x,\n    y\n  ]\n", "x|y"),
            ("s:\n  a: \"x\n  \"\n", "x "),
            ("s:\n  a: [cat, -]", "cat|-"),
            ("s:\n  a: \"x\"# comment", "x"),
            ("s:\n  a:\tx", "x"),
            ("s:\n  a: |-\n    x", "x"),
            ("s:\n  a: ['x !y, z', True, 1.10]", "x !y, z|true|1.10"),
            ("b: &b {a: x}\nc: &c {a: y}\ns: {<<: [*b, *c]}", "x"),
            ("s: {a: [!x, y]}", "!x|y"),
        ] {
            let documents = Loader::default().load(text).unwrap();
            let list = documents[0].get("s").unwrap().get("a").unwrap().list();
            let texts = Vec::from_iter(list.into_iter().filter_map(Node::text));
            assert_eq!(texts.join("|"), expected, "{text}");
        }
    }

    #[test]
    fn an_error_names_its_line() {
        let chain = |aliases: usize| {
            let link = format!("- &a [{}]\n", "*a, ".repeat(aliases));
            format!("- &a x\n{}", link.repeat(MAX_DEPTH))
        };
        for (text, expected) in [
            ("a: 1\nb: c: d".to_owned(), "line 2: mapping values"),
            ("a: 1\nb: \u{1}".to_owned(), "line 2: control characters"),
            ("a: &a [*a]".to_owned(), "line 1: found an undefined alias"),
            ("a: \"\\".to_owned(), "line 2: found unexpected end"),
            ("[".repeat(1000), "line 1: values are nested"),
            (chain(1), "values are nested"),
            (chain(10), "line 7: the project is too large"),
        ] {
            let error = Loader::default().load(&text).map(drop).unwrap_err();
            assert!(error.to_string().contains(expected), "{expected}: {error}");
        }
    }
}
