//! Character classes, reduced to the ASCII characters in them.

use std::fmt::Write;

/// The two characters outside ASCII that fold to ASCII letters.
const FOLDS: [(char, char); 2] = [('\u{17f}', 's'), ('\u{212a}', 'k')];

/// The Unicode categories and scripts that RE2/J knows and that contain no character of a topic name.
const OTHER_UNICODE_CLASSES: &str = "C Cc Cf Co Cs Lm Lo Lt M Mc Me Mn Nl No Pe Pf Pi Ps S Sc Sk Sm So Z Zl Zp Zs \
    Arabic Armenian Avestan Balinese Bamum Batak Bengali Bopomofo Brahmi Braille Buginese Buhid Canadian_Aboriginal Carian Cham \
    Cherokee Coptic Cuneiform Cypriot Cyrillic Deseret Devanagari Egyptian_Hieroglyphs Ethiopic Georgian Glagolitic Gothic Greek \
    Gujarati Gurmukhi Han Hangul Hanunoo Hebrew Hiragana Imperial_Aramaic Inherited Inscriptional_Pahlavi Inscriptional_Parthian \
    Javanese Kaithi Kannada Katakana Kayah_Li Kharoshthi Khmer Lao Lepcha Limbu Linear_B Lisu Lycian Lydian Malayalam Mandaic \
    Meetei_Mayek Mongolian Myanmar New_Tai_Lue Nko Ogham Ol_Chiki Old_Italic Old_Persian Old_South_Arabian Old_Turkic Oriya \
    Osmanya Phags_Pa Phoenician Rejang Runic Samaritan Saurashtra Shavian Sinhala Sundanese Syloti_Nagri Syriac Tagalog Tagbanwa \
    Tai_Le Tai_Tham Tai_Viet Tamil Telugu Thaana Thai Tibetan Tifinagh Ugaritic Unknown Vai Yi";

/// One bit for each ASCII character.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Class(u128);

impl Class {
    pub(super) const ANY: Class = Class(u128::MAX);

    /// The code points from `first` to `last`, both included.
    pub(super) fn range(first: u32, last: u32, ignores_case: bool) -> Class {
        let mut bits = match first < 128 {
            true => (u128::MAX << first) & (u128::MAX >> (127 - last.min(127))),
            false => 0,
        };
        for (wide, letter) in FOLDS {
            if ignores_case && (first..=last).contains(&u32::from(wide)) {
                bits |= 1 << u32::from(letter);
            }
        }
        Class(bits).folded_if(ignores_case)
    }

    /// `\d`, `\s` and `\w`, by the letter in lower case.
    pub(super) fn perl(letter: char) -> Option<Class> {
        match letter {
            'd' => Class::posix("digit"),
            's' => Class::posix("space"),
            'w' => Class::posix("word"),
            _ => None,
        }
    }

    /// `[:name:]`.
    pub(super) fn posix(name: &str) -> Option<Class> {
        Some(Class::of(match name {
            "alnum" => u8::is_ascii_alphanumeric,
            "alpha" => u8::is_ascii_alphabetic,
            "ascii" => u8::is_ascii,
            "blank" => |byte| b" \t".contains(byte),
            "cntrl" => u8::is_ascii_control,
            "digit" => u8::is_ascii_digit,
            "graph" => u8::is_ascii_graphic,
            "lower" => u8::is_ascii_lowercase,
            "print" => |byte| !byte.is_ascii_control(),
            "punct" => u8::is_ascii_punctuation,
            "space" => u8::is_ascii_whitespace,
            "upper" => u8::is_ascii_uppercase,
            "word" => |byte| byte.is_ascii_alphanumeric() || *byte == b'_',
            "xdigit" => u8::is_ascii_hexdigit,
            _ => return None,
        }))
    }

    /// `\p{name}`.
    pub(super) fn unicode(name: &str) -> Option<Class> {
        Some(Class::of(match name {
            "Any" => u8::is_ascii,
            "Common" => |byte| !byte.is_ascii_alphabetic(),
            "L" | "Latin" => u8::is_ascii_alphabetic,
            "Ll" => u8::is_ascii_lowercase,
            "Lu" => u8::is_ascii_uppercase,
            "N" | "Nd" => u8::is_ascii_digit,
            "P" => |byte| b"._-".contains(byte),
            "Pc" => |byte| *byte == b'_',
            "Pd" => |byte| *byte == b'-',
            "Po" => |byte| *byte == b'.',
            _ => {
                let mut others = OTHER_UNICODE_CLASSES.split(' ');
                return others.any(|other| other == name).then(Class::default);
            }
        }))
    }

    fn of(contains: fn(&u8) -> bool) -> Class {
        let bytes = (0..128_u8).filter(contains);
        Class(bytes.fold(0, |bits, byte| bits | (1 << byte)))
    }

    pub(super) fn union(self, other: Class) -> Class {
        Class(self.0 | other.0)
    }

    pub(super) fn negated_if(self, negates: bool) -> Class {
        Class(if negates { !self.0 } else { self.0 })
    }

    pub(super) fn folded_if(self, ignores_case: bool) -> Class {
        const ALPHABET: u128 = (1 << 26) - 1;
        let letters = ((self.0 >> b'A') | (self.0 >> b'a')) & ALPHABET;
        match ignores_case {
            true => Class(self.0 | (letters << b'A') | (letters << b'a')),
            false => self,
        }
    }

    /// In the syntax of the `regex` crate. `None` for an empty class.
    pub(super) fn text(self) -> Option<String> {
        let mut text = String::from("[");
        let mut left = self.0;
        while left != 0 {
            let first = left.trailing_zeros();
            let end = first + (left >> first).trailing_ones();
            // Writing to a string cannot fail.
            let _ = write!(text, r"\x{first:02x}-\x{:02x}", end - 1);
            left &= u128::MAX.checked_shl(end).unwrap_or(0);
        }
        (self.0 != 0).then(|| text + "]")
    }
}
