//! Escapes text that a client chose before it reaches a terminal or a log.

use std::fmt::{self, Write};

/// Displays text on one line, without characters that a terminal would act on. The escapes are JSON's, so a line of JSON keeps its value.
pub struct Printable<'a>(pub &'a str);

impl fmt::Display for Printable<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.chars().try_for_each(|character| match character {
            '\n' => f.write_str("\\n"),
            '\r' => f.write_str("\\r"),
            '\t' => f.write_str("\\t"),
            _ if needs_escape(character) => write!(f, "\\u{:04x}", u32::from(character)),
            _ => f.write_char(character),
        })
    }
}

/// Escapes each line of a text and keeps the line breaks.
pub fn printable_lines(text: &str) -> String {
    let lines = text.split('\n').map(|line| Printable(line).to_string());
    lines.collect::<Vec<_>>().join("\n")
}

/// Control characters, Unicode's line and paragraph separators, and the marks that reorder bidirectional text.
fn needs_escape(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{061c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}'
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_and_other_text_is_unchanged() {
        let shown = Printable("a\x1b[2J\r\n\t\0\x7f\u{9b}\u{202e}").to_string();
        assert_eq!(shown, r"a\u001b[2J\r\n\t\u0000\u007f\u009b\u202e");
        let ordinary = r#"grüße 日本 "a\b""#;
        assert_eq!(Printable(ordinary).to_string(), ordinary);
        assert_eq!(printable_lines("a\r\nb\n"), "a\\r\nb\n");
    }
}
