//! Subscription patterns (KIP-848) in the dialect of RE2/J, which Kafka uses. A pattern must match the whole topic name.
//!
//! The `regex` crate does the matching, but its dialect differs, so patterns are translated first. The translation is exact for valid topic
//! names only: at most 249 ASCII letters, digits, dots, underscores and hyphens. That keeps classes and counted repetitions small.

mod class;
mod fragment;
mod parser;

use regex::bytes::{Regex, RegexBuilder};

/// The longest string of Kafka's protocol.
const TEXT_BYTES_MAX: usize = i16::MAX as usize;
/// Characters and operators after counted repetitions are expanded. Compile time and memory are proportional to this.
const SIZE_MAX: usize = 50_000;
/// Groups and repetitions inside each other. The compiler recurses this deep.
const DEPTH_MAX: usize = 200;
/// A second line of defence, which no pattern within [`SIZE_MAX`] reaches.
const COMPILED_BYTES_MAX: usize = 32 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    #[error("invalid escape sequence")]
    Escape,
    #[error("invalid character class")]
    Class,
    #[error("unbalanced parentheses")]
    Parentheses,
    #[error("invalid or unsupported group syntax")]
    Group,
    #[error("invalid repetition")]
    Repetition,
    #[error("the expression is too large or nested too deeply")]
    TooLarge,
}

#[derive(Clone, Debug)]
pub struct TopicPattern {
    regex: Regex,
    size: usize,
    branches: usize,
}

impl TopicPattern {
    /// Checks a pattern without compiling it.
    pub fn check(text: &str) -> Result<(), PatternError> {
        parser::translate(text).map(|_| ())
    }

    pub fn new(text: &str) -> Result<Self, PatternError> {
        let translated = parser::translate(text)?;
        let regex = RegexBuilder::new(&format!("^(?:{})$", translated.text))
            .unicode(false)
            .nest_limit(4 * DEPTH_MAX as u32)
            .size_limit(COMPILED_BYTES_MAX)
            .build();
        Ok(TopicPattern {
            regex: regex.map_err(|_| PatternError::TooLarge)?,
            size: translated.size,
            branches: translated.branches,
        })
    }

    pub fn matches(&self, topic: &str) -> bool {
        self.regex.is_match(topic.as_bytes())
    }

    /// An estimate of the automaton steps that [`TopicPattern::matches`] takes at worst.
    pub fn steps(&self, topic: &str) -> usize {
        topic.len() * (1 + self.branches)
    }

    /// An estimate of its memory.
    pub fn bytes(&self) -> usize {
        const FIXED_BYTES: usize = 8 << 10;
        const STATE_BYTES: usize = 256;
        FIXED_BYTES + self.size * STATE_BYTES
    }
}

#[cfg(test)]
mod tests;
