//! Parses the format strings and delimiters of `millrace topic`, in the syntax of kcat and rpk.

use std::str::Chars;

const TOKENS: &str = "%t topic, %p partition, %o offset, %k key, %s or %v value, %h headers, \
    %T or %d timestamp, %K key length, %S or %V value length, %H header count, %% percent sign";

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Template(pub(super) Vec<Token>);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Token {
    Literal(Vec<u8>),
    Topic,
    Partition,
    Offset,
    Timestamp,
    Key(Encoding),
    Value(Encoding),
    KeyLength,
    ValueLength,
    Headers,
    HeaderCount,
    /// The whole record as an object.
    Json,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Encoding {
    Raw,
    Hex,
    Base64,
}

/// The bytes that end a record. There is at least one.
#[derive(Clone)]
pub(super) struct Delimiter(pub(super) Vec<u8>);

impl Delimiter {
    pub(super) fn newline() -> Self {
        Delimiter(vec![b'\n'])
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let mut bytes = Vec::new();
        let mut rest = text.chars();
        while let Some(character) = rest.next() {
            bytes.extend(literal(character, &mut rest)?);
        }
        match bytes.is_empty() {
            true => Err("the delimiter is empty".to_owned()),
            false => Ok(Delimiter(bytes)),
        }
    }
}

impl Template {
    pub(super) fn json() -> Self {
        Template(vec![Token::Json, Token::Literal(vec![b'\n'])])
    }

    pub(super) fn parse(text: &str) -> Result<Self, String> {
        if text == "json" {
            return Ok(Template::json());
        }
        let mut tokens = Vec::new();
        let mut rest = text.chars();
        while let Some(character) = rest.next() {
            let token = match character {
                '%' => field(&mut rest)?,
                _ => Token::Literal(literal(character, &mut rest)?),
            };
            match (tokens.last_mut(), token) {
                (Some(Token::Literal(bytes)), Token::Literal(more)) => bytes.extend(more),
                (_, token) => tokens.push(token),
            }
        }
        // An empty variable or a word such as `yaml` would consume the records and show none.
        match tokens.iter().all(|it| matches!(it, Token::Literal(_))) {
            true => Err(format!("expected `json`, or text with a token: {TOKENS}")),
            false => Ok(Template(tokens)),
        }
    }
}

/// Parses what follows a `%`.
fn field(rest: &mut Chars<'_>) -> Result<Token, String> {
    let letter = rest
        .next()
        .ok_or("it ends with %; write %% for a percent sign")?;
    let token = match letter {
        '%' | '{' | '}' => return Ok(Token::Literal(vec![letter as u8])),
        'k' => return encoding(rest).map(Token::Key),
        's' | 'v' => return encoding(rest).map(Token::Value),
        't' => Token::Topic,
        'p' => Token::Partition,
        'o' => Token::Offset,
        'T' | 'd' => Token::Timestamp,
        'K' => Token::KeyLength,
        'S' | 'V' => Token::ValueLength,
        'h' => Token::Headers,
        'H' => Token::HeaderCount,
        _ => return Err(format!("%{letter} is not a token; use {TOKENS}")),
    };
    match rest.as_str().starts_with('{') {
        true => Err(format!(
            "%{letter} takes no modifier; write %{{ for a brace"
        )),
        false => Ok(token),
    }
}

fn encoding(rest: &mut Chars<'_>) -> Result<Encoding, String> {
    for (modifier, encoding) in [("{hex}", Encoding::Hex), ("{base64}", Encoding::Base64)] {
        if let Some(after) = rest.as_str().strip_prefix(modifier) {
            *rest = after.chars();
            return Ok(encoding);
        }
    }
    match rest.as_str().starts_with('{') {
        true => Err("the modifiers are {hex} and {base64}; write %{ for a brace".to_owned()),
        false => Ok(Encoding::Raw),
    }
}

/// The bytes of a character, or of the escape that it begins.
fn literal(character: char, rest: &mut Chars<'_>) -> Result<Vec<u8>, String> {
    if character != '\\' {
        return Ok(character.to_string().into_bytes());
    }
    let byte = match rest.next() {
        Some('n') => b'\n',
        Some('r') => b'\r',
        Some('t') => b'\t',
        Some('0') => 0,
        Some('\\') => b'\\',
        Some('x') => {
            let mut digit = || rest.next()?.to_digit(16);
            let (high, low) = digit().zip(digit()).ok_or(r"\x needs two hex digits")?;
            (high * 16 + low) as u8
        }
        _ => return Err(r"the escapes are \n, \r, \t, \0, \\ and \xNN".to_owned()),
    };
    Ok(vec![byte])
}
