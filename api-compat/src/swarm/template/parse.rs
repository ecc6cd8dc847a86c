//! Parses a template into a syntax tree.
//!
//! Source: Go `text/template/parse`. `define`, `block` and `template` are rejected: nothing that a service expands
//! needs them.
//!
//! **Invariant**: a tree is no deeper than [`DEPTH_MAX`], so walking it needs little stack.

use super::token::{Kind, Token, tokens};
use super::value::Value;
use crate::go::strconv::quote;

/// The maximum nesting depth of blocks and parentheses.
const DEPTH_MAX: usize = 50;
/// The maximum number of distinct variables.
const VARIABLES_MAX: usize = 200;

/// A node of the syntax tree.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Node {
    /// Literal text.
    Text(String),
    /// A value to print, or variables to set.
    Action(Pipe),
    /// `if` or `with`: runs the first branch whose pipeline is true. `with` sets dot to that value.
    Conditional {
        with: bool,
        branches: Vec<(Pipe, Vec<Self>)>,
        otherwise: Vec<Self>,
    },
    /// `range`
    Range {
        over: Pipe,
        body: Vec<Self>,
        otherwise: Vec<Self>,
    },
    /// `break`
    Break,
    /// `continue`
    Continue,
}

/// A pipeline. Each command receives the previous result as its last argument.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Pipe {
    /// The variables that the result is assigned to.
    pub(super) variables: Vec<String>,
    /// True for `:=`, false for `=`.
    pub(super) declares: bool,
    /// The commands.
    pub(super) commands: Vec<Vec<Operand>>,
}

/// A term followed by a chain of field accesses.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Operand {
    /// The byte offset in the template.
    pub(super) at: usize,
    /// The term.
    pub(super) term: Term,
    /// The field names with their byte offsets.
    pub(super) fields: Vec<(usize, String)>,
}

/// A primary expression.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Term {
    /// `.`, or the object of a field.
    Dot,
    /// `$x`
    Variable(String),
    /// A function's name.
    Function(String),
    /// A literal.
    Literal(Value),
    /// An expression in parentheses.
    Pipe(Pipe),
}

/// A syntax error and its byte offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ParseError {
    pub(super) at: usize,
    pub(super) problem: String,
}

/// Parses a template. `is_function` reports whether a function is defined.
pub(super) fn parse(
    text: &str,
    is_function: &dyn Fn(&str) -> bool,
) -> Result<Vec<Node>, ParseError> {
    let mut parser = Parser {
        segments: segments(text)?.into_iter(),
        is_function,
        variables: vec!["$".to_owned()],
        depth: 0,
        loops: 0,
    };
    match parser.list()? {
        (nodes, None) => Ok(nodes),
        (_, Some(end)) => Err(ParseError {
            at: end.at,
            problem: format!("unexpected {{{{{}}}}}", end.word),
        }),
    }
}

/// Text between actions, or the tokens of an action.
enum Segment {
    Text(String),
    Action(usize, Vec<Token>),
}

/// Splits a template into text and actions.
fn segments(text: &str) -> Result<Vec<Segment>, ParseError> {
    let mut segments = Vec::new();
    let mut at = 0;
    let mut trims = false;
    loop {
        let open = text[at..].find("{{").map(|length| at + length);
        let mut before = &text[at..open.unwrap_or(text.len())];
        if trims {
            before = before.trim_ascii_start();
        }
        let Some(open) = open else {
            segments.push(Segment::Text(before.to_owned()));
            return Ok(segments);
        };
        let mut from = open + 2;
        if text[from..].starts_with('-')
            && text[from + 1..].starts_with(|c: char| c.is_ascii_whitespace())
        {
            before = before.trim_ascii_end();
            from += 1;
        }
        segments.push(Segment::Text(before.to_owned()));
        let inside = &text[from..];
        let error = |problem: &str| ParseError {
            at: open,
            problem: problem.to_owned(),
        };
        let start = inside.trim_ascii_start();
        if start.starts_with("/*") {
            let end = start.find("*/").ok_or_else(|| error("unclosed comment"))?;
            let rest = &start[end + 2..];
            let closed = rest.strip_prefix("}}").map(|rest| (rest, false));
            let closed =
                closed.or_else(|| Some((rest.trim_ascii_start().strip_prefix("-}}")?, true)));
            let (rest, is_trimmed) =
                closed.ok_or_else(|| error("comment ends before closing delimiter"))?;
            at = text.len() - rest.len();
            trims = is_trimmed;
            continue;
        }
        let length = length_of_action(inside).ok_or_else(|| error("unclosed action"))?;
        let mut action = &inside[..length];
        trims = action.ends_with('-')
            && action[..length - 1].ends_with(|c: char| c.is_ascii_whitespace());
        if trims {
            action = &action[..length - 1];
        }
        let read = tokens(action, from).map_err(|error| ParseError {
            at: open,
            problem: error.to_string(),
        })?;
        segments.push(Segment::Action(open + 2, read));
        at = from + length + 2;
    }
}

/// Returns the length up to the `}}` that is not within quotes.
fn length_of_action(inside: &str) -> Option<usize> {
    let mut quote = None;
    let mut is_escaped = false;
    let bytes = inside.as_bytes();
    for (at, byte) in bytes.iter().enumerate() {
        match (quote, byte) {
            _ if is_escaped => is_escaped = false,
            (Some(b'"' | b'\''), b'\\') => is_escaped = true,
            (Some(open), byte) if open == *byte => quote = None,
            (Some(_), _) => {}
            (None, b'"' | b'\'' | b'`') => quote = Some(*byte),
            (None, b'}') if bytes.get(at + 1) == Some(&b'}') => return Some(at),
            (None, _) => {}
        }
    }
    None
}

/// The keyword that ends a list of nodes.
struct End {
    at: usize,
    word: String,
    /// The tokens after `else`.
    rest: Vec<Token>,
}

struct Parser<'a> {
    segments: std::vec::IntoIter<Segment>,
    is_function: &'a dyn Fn(&str) -> bool,
    variables: Vec<String>,
    depth: usize,
    loops: usize,
}

impl Parser<'_> {
    /// Parses nodes up to the end of the text, or up to `end` or `else`.
    fn list(&mut self) -> Result<(Vec<Node>, Option<End>), ParseError> {
        let mut nodes = Vec::new();
        while let Some(segment) = self.segments.next() {
            let (at, tokens) = match segment {
                Segment::Text(text) if text.is_empty() => continue,
                Segment::Text(text) => {
                    nodes.push(Node::Text(text));
                    continue;
                }
                Segment::Action(at, tokens) => (at, tokens),
            };
            let mut rest = tokens.into_iter().peekable();
            while rest.next_if(|token| token.kind == Kind::Space).is_some() {}
            let error = |problem: String| ParseError { at, problem };
            let word = match rest.peek().map(|token| &token.kind) {
                None => return Err(error("missing value for command".to_owned())),
                Some(Kind::Word(word)) => word.clone(),
                Some(_) => String::new(),
            };
            match &*word {
                "end" | "else" => {
                    rest.next();
                    let rest: Vec<_> = rest.skip_while(|token| token.kind == Kind::Space).collect();
                    if word == "end" && !rest.is_empty() {
                        return Err(error("unexpected text in end".to_owned()));
                    }
                    return Ok((nodes, Some(End { at, word, rest })));
                }
                "if" | "with" => {
                    rest.next();
                    nodes.push(self.conditional(at, rest.collect(), word == "with")?);
                }
                "range" => {
                    rest.next();
                    nodes.push(self.range(at, rest.collect())?);
                }
                "break" | "continue" if self.loops == 0 => {
                    return Err(error(format!("{{{{{word}}}}} outside {{{{range}}}}")));
                }
                "break" => nodes.push(Node::Break),
                "continue" => nodes.push(Node::Continue),
                "define" | "template" | "block" => {
                    return Err(error(format!(
                        "{{{{{word}}}}} is not supported here: inline its content"
                    )));
                }
                _ => nodes.push(Node::Action(self.pipe(at, rest.collect())?)),
            }
        }
        Ok((nodes, None))
    }

    fn nested<T>(
        &mut self,
        at: usize,
        read: impl FnOnce(&mut Self) -> Result<T, ParseError>,
    ) -> Result<T, ParseError> {
        if self.depth == DEPTH_MAX {
            let problem = format!("more than {DEPTH_MAX} nested blocks or parentheses");
            return Err(ParseError { at, problem });
        }
        self.depth += 1;
        let scope_start = self.variables.len();
        let result = read(self);
        self.variables.truncate(scope_start);
        self.depth -= 1;
        result
    }

    /// Parses `if` or `with` up to its end. `else if` is another branch.
    fn conditional(
        &mut self,
        at: usize,
        condition: Vec<Token>,
        with: bool,
    ) -> Result<Node, ParseError> {
        self.nested(at, |parser| {
            let mut branches = Vec::new();
            let mut condition = condition;
            loop {
                let pipe = parser.pipe(at, condition)?;
                let (body, end) = parser.list()?;
                branches.push((pipe, body));
                let end = end.ok_or_else(|| unclosed(at))?;
                if end.word == "end" {
                    let otherwise = Vec::new();
                    return Ok(Node::Conditional {
                        with,
                        branches,
                        otherwise,
                    });
                }
                let word = if with { "with" } else { "if" };
                let mut rest = end.rest.into_iter();
                match rest.next().map(|token| token.kind) {
                    Some(Kind::Word(next)) if next == word => condition = rest.collect(),
                    None => {
                        let otherwise = parser.else_branch(at)?;
                        return Ok(Node::Conditional {
                            with,
                            branches,
                            otherwise,
                        });
                    }
                    Some(_) => {
                        let problem = "unexpected text in else".to_owned();
                        return Err(ParseError {
                            at: end.at,
                            problem,
                        });
                    }
                }
            }
        })
    }

    fn range(&mut self, at: usize, over: Vec<Token>) -> Result<Node, ParseError> {
        self.nested(at, |parser| {
            let over = parser.pipe(at, over)?;
            parser.loops += 1;
            let list = parser.list();
            parser.loops -= 1;
            let (body, end) = list?;
            let otherwise = match end.ok_or_else(|| unclosed(at))? {
                end if end.word == "end" => Vec::new(),
                end if end.rest.is_empty() => parser.else_branch(at)?,
                end => {
                    let problem = "unexpected text in else".to_owned();
                    return Err(ParseError {
                        at: end.at,
                        problem,
                    });
                }
            };
            Ok(Node::Range {
                over,
                body,
                otherwise,
            })
        })
    }

    /// Parses an `else` branch.
    fn else_branch(&mut self, at: usize) -> Result<Vec<Node>, ParseError> {
        match self.list()? {
            (nodes, Some(end)) if end.word == "end" => Ok(nodes),
            (_, Some(end)) => Err(ParseError {
                at: end.at,
                problem: "expected end; found {{else}}".to_owned(),
            }),
            (_, None) => Err(unclosed(at)),
        }
    }

    /// Parses a whole action: variables, if it sets any, and commands.
    fn pipe(&mut self, at: usize, tokens: Vec<Token>) -> Result<Pipe, ParseError> {
        let ends = tokens
            .iter()
            .position(|token| matches!(token.kind, Kind::Declare | Kind::Assign));
        let (variables, declares, rest) = match ends {
            None => (Vec::new(), false, tokens),
            Some(end) => {
                let declares = tokens[end].kind == Kind::Declare;
                let mut tokens = tokens;
                let rest = tokens.split_off(end + 1);
                (self.variables_of(&tokens[..end], declares)?, declares, rest)
            }
        };
        let mut rest = rest.into_iter().peekable();
        let commands = self.commands(at, &mut rest, false)?;
        if declares {
            self.declare(at, &variables)?;
        }
        Ok(Pipe {
            variables,
            declares,
            commands,
        })
    }

    fn declare(&mut self, at: usize, names: &[String]) -> Result<(), ParseError> {
        let new = names.iter().filter(|name| !self.variables.contains(name));
        let new: Vec<_> = new.cloned().collect();
        self.variables.extend(new);
        match self.variables.len() > VARIABLES_MAX {
            true => Err(ParseError {
                at,
                problem: format!("more than {VARIABLES_MAX} variables"),
            }),
            false => Ok(()),
        }
    }

    fn variables_of(&self, tokens: &[Token], declares: bool) -> Result<Vec<String>, ParseError> {
        let mut names = Vec::new();
        for token in tokens {
            let problem = match &token.kind {
                Kind::Variable(name) if declares || self.variables.contains(name) => {
                    names.push(name.clone());
                    continue;
                }
                Kind::Variable(name) => format!("undefined variable {}", quote(name)),
                Kind::Space | Kind::Comma => continue,
                _ => "only variables can be set".to_owned(),
            };
            return Err(ParseError {
                at: token.at,
                problem,
            });
        }
        match names.len() {
            1 | 2 => Ok(names),
            _ => Err(ParseError {
                at: tokens.first().map_or(0, |token| token.at),
                problem: "too many declarations".to_owned(),
            }),
        }
    }

    /// Parses commands up to the end, or up to the parenthesis that closes them.
    fn commands(
        &mut self,
        at: usize,
        tokens: &mut Tokens,
        is_inner: bool,
    ) -> Result<Vec<Vec<Operand>>, ParseError> {
        let mut commands = vec![Vec::new()];
        let error = |at, problem: &str| ParseError {
            at,
            problem: problem.to_owned(),
        };
        let mut is_closed = false;
        let mut is_separated = true;
        while let Some(token) = tokens.next() {
            match token.kind {
                Kind::Space => {
                    is_separated = true;
                    continue;
                }
                Kind::Pipe => {
                    is_separated = true;
                    commands.push(Vec::new());
                    continue;
                }
                Kind::Close if is_inner => {
                    is_closed = true;
                    break;
                }
                Kind::Close => return Err(error(token.at, "unexpected right paren")),
                _ if !is_separated => {
                    return Err(error(
                        token.at,
                        "unexpected text in operand: a space is missing",
                    ));
                }
                _ => {}
            }
            is_separated = false;
            let operand = self.operand(token, tokens)?;
            let command = commands.last_mut().expect("it begins with one");
            command.push(operand);
        }
        if is_inner && !is_closed {
            return Err(error(at, "unclosed left paren"));
        }
        if commands.iter().any(Vec::is_empty) {
            return Err(error(at, "missing value for command"));
        }
        let is_value = |command: &Vec<Operand>| {
            matches!(command[0].term, Term::Literal(_) | Term::Dot) && command[0].fields.is_empty()
        };
        if commands.iter().skip(1).any(is_value) {
            return Err(error(at, "non executable command in pipeline"));
        }
        Ok(commands)
    }

    fn operand(&mut self, first: Token, tokens: &mut Tokens) -> Result<Operand, ParseError> {
        let at = first.at;
        let error = |problem: String| Err(ParseError { at, problem });
        let mut fields = Vec::new();
        let term = match first.kind {
            Kind::Dot => Term::Dot,
            Kind::Field(name) => {
                fields.push((at, name));
                Term::Dot
            }
            Kind::Variable(name) if self.variables.contains(&name) => Term::Variable(name),
            Kind::Variable(name) => return error(format!("undefined variable {}", quote(&name))),
            Kind::Word(word) => match &*word {
                "true" => Term::Literal(Value::Bool(true)),
                "false" => Term::Literal(Value::Bool(false)),
                "nil" => Term::Literal(Value::Nil),
                name if (self.is_function)(name) => Term::Function(word),
                name => return error(format!("function {} not defined", quote(name))),
            },
            Kind::Text(text) => Term::Literal(Value::Text(text)),
            Kind::Int(number) => Term::Literal(Value::Int(number)),
            Kind::Float(number) => Term::Literal(Value::Float(number)),
            Kind::Open => {
                let commands = self.nested(at, |parser| parser.commands(at, tokens, true))?;
                Term::Pipe(Pipe {
                    variables: Vec::new(),
                    declares: false,
                    commands,
                })
            }
            Kind::Pipe | Kind::Close | Kind::Comma | Kind::Declare | Kind::Assign | Kind::Space => {
                return error("unexpected text in command".to_owned());
            }
        };
        while let Some(token) = tokens.next_if(|token| matches!(token.kind, Kind::Field(_))) {
            if let Kind::Field(name) = token.kind {
                fields.push((token.at, name));
            }
        }
        Ok(Operand { at, term, fields })
    }
}

type Tokens = std::iter::Peekable<std::vec::IntoIter<Token>>;

fn unclosed(at: usize) -> ParseError {
    ParseError {
        at,
        problem: "unexpected EOF".to_owned(),
    }
}
