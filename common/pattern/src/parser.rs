//! Parses the syntax of RE2/J in one pass and without recursion.

use super::class::Class;
use super::fragment::Fragment;
use super::{DEPTH_MAX, PatternError, SIZE_MAX, TEXT_BYTES_MAX};
use std::collections::BTreeSet;
use std::mem::{replace, take};

/// The highest count in `{n,m}`.
const COUNT_MAX: usize = 1_000;

type Parsed<T> = Result<T, PatternError>;

pub(super) fn translate(text: &str) -> Parsed<Fragment> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(PatternError::TooLarge);
    }
    let mut parser = Parser {
        rest: text,
        last_posix_end: text.rfind(":]").map_or(usize::MAX, |at| text.len() - at),
        ..Parser::default()
    };
    while let Some(next) = parser.next() {
        parser.item(next)?;
    }
    if !parser.outer.is_empty() {
        return Err(PatternError::Parentheses);
    }
    let whole = parser.group.finish();
    match whole.size <= SIZE_MAX && whole.depth <= DEPTH_MAX {
        true => Ok(whole),
        false => Err(PatternError::TooLarge),
    }
}

#[derive(Default)]
struct Parser<'a> {
    rest: &'a str,
    group: Group,
    /// The groups around `group`, outermost first.
    outer: Vec<Group>,
    capture_names: BTreeSet<&'a str>,
    follows_repetition: bool,
    /// How far the last `:]` is from the end. Knowing it keeps many `[:` from each searching the whole text.
    last_posix_end: usize,
}

/// A group whose closing parenthesis has not been read.
#[derive(Default)]
struct Group {
    alternatives: Vec<Fragment>,
    /// Of the current alternative.
    items: Vec<Fragment>,
    /// The only flag that matters: topic names have no line breaks, and greed does not change whether a whole name matches.
    ignores_case: bool,
}

impl Group {
    fn end_alternative(&mut self) {
        let items = take(&mut self.items);
        self.alternatives.push(Fragment::sequence(items));
    }

    fn finish(mut self) -> Fragment {
        self.end_alternative();
        Fragment::group(self.alternatives)
    }
}

impl<'a> Parser<'a> {
    fn item(&mut self, first: char) -> Parsed<()> {
        // RE2/J also rejects a repetition of a literal brace.
        let is_stacked = replace(&mut self.follows_repetition, "*+?{".contains(first));
        match first {
            '(' => self.open_group()?,
            ')' => {
                let outer = self.outer.pop().ok_or(PatternError::Parentheses)?;
                let inner = replace(&mut self.group, outer).finish();
                self.push_nested(inner)?;
            }
            '|' => self.group.end_alternative(),
            '^' | '$' => self.push_assertion(if first == '^' { "^" } else { "$" }),
            '.' => self.push_class(Class::ANY),
            '[' => {
                let class = self.bracketed_class()?;
                self.push_class(class);
            }
            '*' => self.repeat(0, None, is_stacked)?,
            '+' => self.repeat(1, None, is_stacked)?,
            '?' => self.repeat(0, Some(1), is_stacked)?,
            '{' => match self.counts() {
                Some((min, max)) => self.repeat(min, max, is_stacked)?,
                None => self.push_literal(first.into()),
            },
            '\\' => self.escape()?,
            _ => self.push_literal(first.into()),
        }
        Ok(())
    }

    fn open_group(&mut self) -> Parsed<()> {
        let mut ignores_case = self.group.ignores_case;
        if self.skip("?P<") || self.skip("?<") {
            let name = self.until(">").ok_or(PatternError::Group)?;
            let is_word = |letter: char| letter.is_ascii_alphanumeric() || letter == '_';
            if name.is_empty() || !name.chars().all(is_word) || !self.capture_names.insert(name) {
                return Err(PatternError::Group);
            }
        } else if self.skip("?") {
            ignores_case = self.flags()?;
            if self.skip(")") {
                self.group.ignores_case = ignores_case;
                return Ok(());
            }
            if !self.skip(":") {
                return Err(PatternError::Group);
            }
        }
        let inner = Group {
            ignores_case,
            ..Group::default()
        };
        self.outer.push(replace(&mut self.group, inner));
        Ok(())
    }

    /// Reads flags such as `im-s`, and returns whether case is ignored under them.
    fn flags(&mut self) -> Parsed<bool> {
        let is_flag = |letter| "imsU".contains(letter);
        let ignores_case = self.run_of(is_flag).contains('i') || self.group.ignores_case;
        if !self.skip("-") {
            return Ok(ignores_case);
        }
        match self.run_of(is_flag) {
            "" => Err(PatternError::Group),
            cleared => Ok(ignores_case && !cleared.contains('i')),
        }
    }

    /// Reads the rest of `{n}`, `{n,}` or `{n,m}`. With anything else the brace is a literal, and nothing is consumed.
    fn counts(&mut self) -> Option<(usize, Option<usize>)> {
        let start = self.rest;
        let counts = self.count().and_then(|min| match self.skip(",") {
            true if self.rest.starts_with('}') => Some((min, None)),
            true => self.count().map(|max| (min, Some(max))),
            false => Some((min, Some(min))),
        });
        if counts.is_some() && self.skip("}") {
            return counts;
        }
        self.rest = start;
        None
    }

    fn count(&mut self) -> Option<usize> {
        let digits = self.run_of(|letter| letter.is_ascii_digit());
        let is_number = digits == "0" || !(digits.is_empty() || digits.starts_with('0'));
        is_number.then(|| digits.parse().unwrap_or(usize::MAX))
    }

    fn repeat(&mut self, min: usize, max: Option<usize>, is_stacked: bool) -> Parsed<()> {
        // The mark of a lazy repetition.
        self.skip("?");
        if is_stacked || !(min..=COUNT_MAX).contains(&max.unwrap_or(min)) {
            return Err(PatternError::Repetition);
        }
        let item = self.group.items.pop().ok_or(PatternError::Repetition)?;
        self.push_nested(item.repeated(min, max))
    }

    /// Reads what follows a backslash outside brackets.
    fn escape(&mut self) -> Parsed<()> {
        for (letter, assertion) in [("A", "^"), ("z", "$"), ("b", r"\b"), ("B", r"\B")] {
            if self.skip(letter) {
                self.push_assertion(assertion);
                return Ok(());
            }
        }
        if self.skip("Q") {
            let quoted = self.until(r"\E").unwrap_or_else(|| take(&mut self.rest));
            for letter in quoted.chars() {
                self.push_literal(letter.into());
            }
        } else if let Some(class) = self.escaped_class()? {
            self.push_class(class);
        } else {
            let code = self.escaped_character().ok_or(PatternError::Escape)?;
            self.push_literal(code);
        }
        Ok(())
    }

    /// Reads a class such as `\d` or `\p{L}` if one follows the backslash.
    fn escaped_class(&mut self) -> Parsed<Option<Class>> {
        let start = self.rest;
        let letter = self.next().ok_or(PatternError::Escape)?;
        let (class, has_caret) = match letter.to_ascii_lowercase() {
            'p' => {
                let name = match self.skip("{") {
                    true => self.until("}"),
                    false => self.bytes(1),
                };
                named_class(name.unwrap_or_default(), Class::unicode)?
            }
            other => match Class::perl(other) {
                Some(class) => (class, false),
                None => {
                    self.rest = start;
                    return Ok(None);
                }
            },
        };
        let class = class.folded_if(self.group.ignores_case);
        Ok(Some(
            class.negated_if(letter.is_ascii_uppercase() != has_caret),
        ))
    }

    /// Reads the code point that a backslash introduces.
    fn escaped_character(&mut self) -> Option<u32> {
        let first = self.next()?;
        match first {
            '0'..='7' => {
                let more = self.rest.chars().take(2);
                let more = more.take_while(|digit| digit.is_digit(8)).count();
                // A single digit other than 0 would be a backreference.
                if more == 0 && first != '0' {
                    return None;
                }
                u32::from_str_radix(&format!("{first}{}", self.bytes(more)?), 8).ok()
            }
            'x' => {
                let digits = match self.skip("{") {
                    true => self.until("}")?,
                    false => self.bytes(2)?,
                };
                let code = u32::from_str_radix(digits, 16).ok()?;
                (!digits.starts_with('+') && code <= u32::from(char::MAX)).then_some(code)
            }
            'a' => Some(0x07),
            't' => Some(0x09),
            'n' => Some(0x0a),
            'v' => Some(0x0b),
            'f' => Some(0x0c),
            'r' => Some(0x0d),
            _ => (!first.is_ascii_alphanumeric()).then_some(first.into()),
        }
    }

    /// Reads what follows `[`. A `]` in the first place is a literal.
    fn bracketed_class(&mut self) -> Parsed<Class> {
        let negates = self.skip("^");
        let mut class = self.class_item()?;
        while !self.skip("]") {
            class = class.union(self.class_item()?);
        }
        Ok(class.negated_if(negates))
    }

    fn class_item(&mut self) -> Parsed<Class> {
        let start = self.rest;
        if self.rest.starts_with("[:") && self.rest.len() > self.last_posix_end {
            self.skip("[:");
            let (class, negates) = named_class(self.until(":]").unwrap_or_default(), Class::posix)?;
            return Ok(class.folded_if(self.group.ignores_case).negated_if(negates));
        }
        if self.skip(r"\")
            && let Some(class) = self.escaped_class()?
        {
            return Ok(class);
        }
        self.rest = start;
        let first = self.class_character()?;
        let last = match !self.rest.starts_with("-]") && self.skip("-") {
            true => self.class_character()?,
            false => first,
        };
        match first <= last {
            true => Ok(Class::range(first, last, self.group.ignores_case)),
            false => Err(PatternError::Class),
        }
    }

    fn class_character(&mut self) -> Parsed<u32> {
        match self.next().ok_or(PatternError::Class)? {
            '\\' => self.escaped_character().ok_or(PatternError::Escape),
            letter => Ok(letter.into()),
        }
    }

    fn push_literal(&mut self, code: u32) {
        self.push_class(Class::range(code, code, self.group.ignores_case));
    }

    fn push_class(&mut self, class: Class) {
        self.group.items.push(Fragment::class(class));
    }

    fn push_assertion(&mut self, text: &str) {
        self.group.items.push(Fragment::assertion(text));
    }

    /// Each level copies the text inside it, so the depth is checked at once.
    fn push_nested(&mut self, item: Fragment) -> Parsed<()> {
        if item.depth > DEPTH_MAX {
            return Err(PatternError::TooLarge);
        }
        self.group.items.push(item);
        Ok(())
    }

    fn next(&mut self) -> Option<char> {
        let next = self.rest.chars().next()?;
        self.rest = &self.rest[next.len_utf8()..];
        Some(next)
    }

    fn bytes(&mut self, count: usize) -> Option<&'a str> {
        let (taken, rest) = self.rest.split_at_checked(count)?;
        self.rest = rest;
        Some(taken)
    }

    fn skip(&mut self, prefix: &str) -> bool {
        let rest = self.rest.strip_prefix(prefix);
        self.rest = rest.unwrap_or(self.rest);
        rest.is_some()
    }

    /// The text before `end`, which is consumed too.
    fn until(&mut self, end: &str) -> Option<&'a str> {
        let (taken, rest) = self.rest.split_once(end)?;
        self.rest = rest;
        Some(taken)
    }

    fn run_of(&mut self, belongs: impl Fn(char) -> bool) -> &'a str {
        let count = self.rest.len() - self.rest.trim_start_matches(belongs).len();
        self.bytes(count).unwrap_or_default()
    }
}

/// The class of a name, and whether a caret negates it.
fn named_class(name: &str, find: fn(&str) -> Option<Class>) -> Parsed<(Class, bool)> {
    let negated = name.strip_prefix('^');
    let class = find(negated.unwrap_or(name)).ok_or(PatternError::Class)?;
    Ok((class, negated.is_some()))
}
