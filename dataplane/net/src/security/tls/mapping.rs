//! Kafka's `ssl.principal.mapping.rules` (KIP-371): the first rule whose pattern matches the whole subject gives the user name.
//!
//! Patterns and replacements follow Java's `String.replaceAll`. Lookaround and backreferences in a pattern are not supported.

use regex::{Captures, Regex};

pub(super) struct MappingRules(Vec<Rule>);

enum Rule {
    Default,
    Replace(Box<Replace>),
}

struct Replace {
    /// The pattern, anchored at both ends.
    whole: Regex,
    pattern: Regex,
    replacement: Vec<Piece>,
    change_case: fn(&str) -> String,
}

enum Piece {
    Literal(char),
    Group(usize),
}

impl MappingRules {
    pub(super) fn parse(text: &str) -> Result<MappingRules, String> {
        let syntax =
            compile(r"\A(?:DEFAULT|RULE:((?:\\.|[^\\/])*)/((?:\\.|[^\\/])*)/([LU]?))\s*(?:,|\z)")?;
        let (mut rules, mut rest) = (Vec::new(), text);
        loop {
            rest = rest.trim_start_matches(|it: char| it == ',' || it.is_whitespace());
            if rest.is_empty() && !rules.is_empty() {
                return Ok(MappingRules(rules));
            }
            let rule = syntax.captures(rest).ok_or_else(|| {
                format!("expected DEFAULT or RULE:pattern/replacement/[L|U] at {rest:?}")
            })?;
            rules.push(match rule.get(1) {
                None => Rule::Default,
                Some(_) => Rule::Replace(Box::new(Replace::new(&rule[1], &rule[2], &rule[3])?)),
            });
            rest = &rest[rule[0].len()..];
        }
    }

    /// `None` if no rule matches.
    pub(super) fn apply(&self, subject: &str) -> Option<String> {
        self.0.iter().find_map(|rule| match rule {
            Rule::Default => Some(subject.to_owned()),
            Rule::Replace(rule) => rule.whole.is_match(subject).then(|| rule.apply(subject)),
        })
    }
}

impl Replace {
    fn new(pattern: &str, replacement: &str, case: &str) -> Result<Replace, String> {
        let translated = translate(pattern);
        let pattern = compile(&translated)?;
        Ok(Replace {
            whole: compile(&format!(r"\A(?:{translated})\z"))?,
            replacement: parse_replacement(replacement, &pattern).ok_or_else(|| {
                format!("the replacement {replacement:?} has a `$` that names no group")
            })?,
            pattern,
            change_case: match case {
                "L" => str::to_lowercase,
                "U" => str::to_uppercase,
                _ => str::to_owned,
            },
        })
    }

    /// Unlike `Regex::replace_all`, Java also replaces an empty match that directly follows another match.
    fn apply(&self, subject: &str) -> String {
        let (mut name, mut copied, mut from) = (String::new(), 0, 0);
        while from <= subject.len()
            && let Some(groups) = self.pattern.captures_at(subject, from)
            && let Some(found) = groups.get(0)
        {
            name.push_str(&subject[copied..found.start()]);
            self.expand(&groups, &mut name);
            (copied, from) = (found.end(), found.end());
            if found.is_empty() {
                from += subject[from..].chars().next().map_or(1, char::len_utf8);
            }
        }
        name.push_str(&subject[copied..]);
        (self.change_case)(&name)
    }

    fn expand(&self, groups: &Captures<'_>, name: &mut String) {
        for piece in &self.replacement {
            match piece {
                Piece::Literal(character) => name.push(*character),
                Piece::Group(index) => {
                    name.push_str(groups.get(*index).map_or("", |it| it.as_str()))
                }
            }
        }
    }
}

fn compile(pattern: &str) -> Result<Regex, String> {
    Regex::new(pattern).map_err(|error| {
        let error = error.to_string();
        let reason = error.lines().last().unwrap_or_default();
        let reason = reason.trim_start_matches("error: ");
        format!("cannot use the pattern {pattern:?}: {reason}")
    })
}

/// Rewrites the escapes that mean something else in Java, where `\d`, `\s`, `\w` and the POSIX classes match only ASCII.
fn translate(pattern: &str) -> String {
    let (mut translated, mut characters) = (String::new(), pattern.chars());
    while let Some(character) = characters.next() {
        if character != '\\' {
            translated.push(character);
            continue;
        }
        match characters.next() {
            Some('d') => translated.push_str("[[:digit:]]"),
            Some('D') => translated.push_str("[[:^digit:]]"),
            Some('s') => translated.push_str("[[:space:]]"),
            Some('S') => translated.push_str("[[:^space:]]"),
            Some('w') => translated.push_str("[[:word:]]"),
            Some('W') => translated.push_str("[[:^word:]]"),
            Some('h') => translated.push_str(r"[\t\p{Zs}]"),
            Some('H') => translated.push_str(r"[^\t\p{Zs}]"),
            Some('Q') => {
                let rest = characters.as_str();
                let (quoted, rest) = rest.split_once(r"\E").unwrap_or((rest, ""));
                translated.push_str(&regex::escape(quoted));
                characters = rest.chars();
            }
            Some(letter @ ('p' | 'P')) => {
                let braced = characters
                    .as_str()
                    .strip_prefix('{')
                    .and_then(|it| it.split_once('}'));
                match braced.and_then(|(name, rest)| Some((named_class(name)?, rest))) {
                    Some((class, rest)) => {
                        let opening = if letter == 'P' { "[^" } else { "[" };
                        translated.extend([opening, class.as_str(), "]"]);
                        characters = rest.chars();
                    }
                    None => translated.extend(['\\', letter]),
                }
            }
            Some(bracket @ ('<' | '>')) => translated.push(bracket),
            other => translated.extend(std::iter::once('\\').chain(other)),
        }
    }
    translated
}

/// What stands between brackets for Java's `\p{name}`. `None` for the names that both dialects share.
fn named_class(name: &str) -> Option<String> {
    let class = match name {
        "Alnum" | "Alpha" | "ASCII" | "Blank" | "Cntrl" | "Digit" | "Graph" | "Lower" | "Print"
        | "Punct" | "Space" | "Upper" | "XDigit" => {
            return Some(format!("[:{}:]", name.to_lowercase()));
        }
        "javaLowerCase" => r"\p{Lowercase}",
        "javaUpperCase" => r"\p{Uppercase}",
        "javaLetter" => r"\p{L}",
        "javaDigit" => r"\p{Nd}",
        "javaLetterOrDigit" => r"\p{L}\p{Nd}",
        _ => return None,
    };
    Some(class.to_owned())
}

/// `$12` is group 12 if there is one, and otherwise group 1 and a `2`. Kafka keeps a `$4` as text if there are only 1 to 3 groups.
fn parse_replacement(text: &str, pattern: &Regex) -> Option<Vec<Piece>> {
    let groups = pattern.captures_len() - 1;
    let digit = |character: &char| character.to_digit(10).map(|digit| digit as usize);
    let (mut pieces, mut characters) = (Vec::new(), text.chars().peekable());
    while let Some(character) = characters.next() {
        pieces.push(match character {
            '\\' => Piece::Literal(characters.next()?),
            '$' if characters.next_if_eq(&'{').is_some() => {
                let name: String = characters.by_ref().take_while(|it| *it != '}').collect();
                let mut names = pattern.capture_names();
                Piece::Group(names.position(|it| it == Some(name.as_str()))?)
            }
            '$' if digit(characters.peek()?)? > groups => {
                (groups > 0).then_some(Piece::Literal('$'))?
            }
            '$' => {
                let mut index = 0;
                while let Some(next) = characters.peek().and_then(digit)
                    && index * 10 + next <= groups
                {
                    index = index * 10 + next;
                    characters.next();
                }
                Piece::Group(index)
            }
            literal => Piece::Literal(literal),
        });
    }
    Some(pieces)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn map(rules: &str, subject: &str) -> Option<String> {
        MappingRules::parse(rules).unwrap().apply(subject)
    }

    #[test]
    fn the_first_rule_that_matches_the_whole_subject_names_the_user() {
        let rules = "RULE:^CN=(.*?),OU=Services.*$/$1/L, RULE:CN=(.*?),O=(.*)/$1@$2/U ,\n,RULE:CN=x/x/,DEFAULT";
        for (subject, name) in [
            ("CN=Orders,OU=Services,O=Shop", "orders"),
            ("CN=Alice,O=Shop", "ALICE@SHOP"),
            ("CN=xy", "CN=xy"),
        ] {
            assert_eq!(map(rules, subject).as_deref(), Some(name));
        }
        assert_eq!(map("RULE:CN=a|CN=b/user/", "CN=ab"), None);
        assert_eq!(map(r"RULE:CN=(\w+)/$1/", "CN=jörg"), None);
    }

    #[test]
    fn replacements_are_those_of_java() {
        for (rule, subject, name) in [
            ("RULE:^CN=(.*)$/$1_x$12/", "CN=a", "a_xa2"),
            ("RULE:^CN=(.*)$/$1@$4/", "CN=a", "a@$4"),
            (r"RULE:^CN=(?<user>.*)$/\$${user}/", "CN=a", "$a"),
            (r"RULE:^CN=(.*)\/(.*)$/$2\/$1/", "CN=a/b", "b/a"),
            (r"RULE:^CN=([^,\d]+)(,O=\<.*)?$/$1$2/", "CN=a", "a"),
            ("RULE:(.*)/<$1>/", "CN=ä", "<CN=ä><>"),
            ("RULE:CN=(.*?)/[$1]/", "CN=ab", "[]ab"),
            ("RULE:^CN=a,DEFAULT$/$0/", "CN=a,DEFAULT", "CN=a,DEFAULT"),
        ] {
            assert_eq!(map(rule, subject).as_deref(), Some(name), "{rule}");
        }
    }

    #[test]
    fn an_invalid_rule_is_one_line() {
        for rules in [
            "",
            "default",
            "DEFAULT/L",
            "RULE:CN=(.*)/$1",
            "RULE:CN=(.*)/$1/LU",
            "RULE:CN=(.*/$1/",
            "RULE:CN=(?=a).*/a/",
            "RULE:CN=.*/$1/",
            "RULE:CN=(.*)/$x/",
            "RULE:CN=(.*)/${user}/",
        ] {
            let error = MappingRules::parse(rules).err().expect(rules);
            assert!(!error.contains('\n'), "{error}");
        }
    }
}
