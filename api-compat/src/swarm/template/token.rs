//! The lexer for the text between `{{` and `}}`.
//!
//! Source: Go `text/template/parse/lex.go`.

/// A token with its byte offset in the template.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Token {
    pub(super) at: usize,
    pub(super) kind: Kind,
}

/// The kinds of tokens.
#[derive(Debug, Clone, PartialEq)]
pub(super) enum Kind {
    /// `.` alone.
    Dot,
    /// `.Name`
    Field(String),
    /// `$` or `$name`.
    Variable(String),
    /// A keyword or a function.
    Word(String),
    /// A string literal.
    Text(String),
    /// An integer or character literal.
    Int(i64),
    /// A floating-point literal.
    Float(f64),
    /// `|`
    Pipe,
    /// `(`
    Open,
    /// `)`
    Close,
    /// `,`
    Comma,
    /// `:=`
    Declare,
    /// `=`
    Assign,
    /// Whitespace. It separates `a .b` from `a.b`.
    Space,
}

/// Text that is not a token.
#[derive(Debug, thiserror::Error)]
pub(super) enum LexError {
    #[error("unexpected {0:?} in command")]
    Unexpected(char),
    #[error("bad number syntax: {}", crate::go::strconv::quote(.0))]
    BadNumber(String),
    #[error("invalid syntax")]
    BadEscape,
    #[error("unterminated quoted string")]
    UnterminatedString,
    #[error("unterminated raw quoted string")]
    UnterminatedRawString,
    #[error("unterminated character constant")]
    UnterminatedCharacter,
}

/// Splits the inside of an action into tokens. `from` is its byte offset in the template.
pub(super) fn tokens(inside: &str, from: usize) -> Result<Vec<Token>, LexError> {
    let mut tokens = Vec::new();
    let mut at = 0;
    while let Some(first) = inside[at..].chars().next() {
        let (kind, length) = next(&inside[at..], first)?;
        tokens.push(Token {
            at: from + at,
            kind,
        });
        at += length;
    }
    Ok(tokens)
}

fn next(rest: &str, first: char) -> Result<(Kind, usize), LexError> {
    let word = |from: usize| {
        let letters = rest[from..].find(|c: char| !(c.is_alphanumeric() || c == '_'));
        letters.map_or(rest.len(), |length| from + length)
    };
    Ok(match first {
        c if c.is_ascii_whitespace() => {
            let end = rest.find(|c: char| !c.is_ascii_whitespace());
            (Kind::Space, end.unwrap_or(rest.len()))
        }
        '|' => (Kind::Pipe, 1),
        '(' => (Kind::Open, 1),
        ')' => (Kind::Close, 1),
        ',' => (Kind::Comma, 1),
        '=' => (Kind::Assign, 1),
        ':' if rest.starts_with(":=") => (Kind::Declare, 2),
        '"' => quoted(rest)?,
        '`' => match rest[1..].find('`') {
            Some(length) => (Kind::Text(rest[1..=length].to_owned()), length + 2),
            None => return Err(LexError::UnterminatedRawString),
        },
        '\'' => character(rest)?,
        '$' => (Kind::Variable(rest[..word(1)].to_owned()), word(1)),
        '.' if rest[1..].starts_with(|c: char| c.is_ascii_digit()) => number(rest)?,
        '.' => match word(1) {
            1 => (Kind::Dot, 1),
            end => (Kind::Field(rest[1..end].to_owned()), end),
        },
        '+' | '-' | '0'..='9' => number(rest)?,
        c if c.is_alphabetic() || c == '_' => (Kind::Word(rest[..word(0)].to_owned()), word(0)),
        other => return Err(LexError::Unexpected(other)),
    })
}

fn number(rest: &str) -> Result<(Kind, usize), LexError> {
    let is_hex = rest.trim_start_matches(['+', '-']).starts_with("0x");
    let is_part = |(at, c): (usize, char)| {
        let after_exponent = !is_hex && rest[..at].ends_with(['e', 'E']);
        let is_sign = "+-".contains(c) && (at == 0 || after_exponent);
        c.is_ascii_alphanumeric() || "._".contains(c) || is_sign
    };
    let end = rest.char_indices().find(|item| !is_part(*item));
    let length = end.map_or(rest.len(), |(at, _)| at);
    let text = &rest[..length];
    let bare = text.replace('_', "");
    let (sign, digits) = match bare.strip_prefix('-') {
        Some(digits) => (-1, digits),
        None => (1, bare.strip_prefix('+').unwrap_or(&bare)),
    };
    let integer = match digits.get(..2) {
        Some("0x" | "0X") => i64::from_str_radix(&digits[2..], 16).ok(),
        Some("0b" | "0B") => i64::from_str_radix(&digits[2..], 2).ok(),
        Some("0o" | "0O") => i64::from_str_radix(&digits[2..], 8).ok(),
        _ => digits.parse().ok(),
    };
    let is_decimal = digits
        .bytes()
        .all(|b| b.is_ascii_digit() || b".eE+-".contains(&b));
    match (integer, bare.parse::<f64>()) {
        (Some(number), _) => Ok((Kind::Int(sign * number), length)),
        (None, Ok(number)) if is_decimal => Ok((Kind::Float(number), length)),
        _ => Err(LexError::BadNumber(text.to_owned())),
    }
}

fn quoted(rest: &str) -> Result<(Kind, usize), LexError> {
    let mut text = String::new();
    let mut chars = rest.char_indices().skip(1);
    while let Some((at, c)) = chars.next() {
        match c {
            '"' => return Ok((Kind::Text(text), at + 1)),
            '\n' => break,
            '\\' => text.push(escaped(&mut chars, '"').ok_or(LexError::BadEscape)?),
            other => text.push(other),
        }
    }
    Err(LexError::UnterminatedString)
}

fn character(rest: &str) -> Result<(Kind, usize), LexError> {
    let mut chars = rest.char_indices().skip(1);
    let c = match chars.next() {
        Some((_, '\\')) => escaped(&mut chars, '\''),
        Some((_, c)) => Some(c).filter(|c| !"'\n".contains(*c)),
        None => None,
    };
    let c = c.ok_or(LexError::UnterminatedCharacter)?;
    match chars.next() {
        Some((at, '\'')) => Ok((Kind::Int(i64::from(u32::from(c))), at + 1)),
        _ => Err(LexError::UnterminatedCharacter),
    }
}

/// Parses an escape sequence after its backslash.
fn escaped(chars: &mut impl Iterator<Item = (usize, char)>, quote: char) -> Option<char> {
    let (_, c) = chars.next()?;
    let mut code = |digits: u32, base: u32| {
        let mut code = 0_u32;
        for _ in 0..digits {
            code = code
                .checked_mul(base)?
                .checked_add(chars.next()?.1.to_digit(base)?)?;
        }
        char::from_u32(code)
    };
    match c {
        'a' => Some('\u{7}'),
        'b' => Some('\u{8}'),
        'f' => Some('\u{c}'),
        'n' => Some('\n'),
        'r' => Some('\r'),
        't' => Some('\t'),
        'v' => Some('\u{b}'),
        '\\' => Some('\\'),
        'x' => code(2, 16),
        'u' => code(4, 16),
        'U' => code(8, 16),
        c if c == quote => Some(c),
        _ => None,
    }
}
