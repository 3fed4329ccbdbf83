//! The expected results are those of Kafka 4.4, except in the test of the size limits.

use super::*;

const TOPIC: &str = "Shop.orders_2024-k";

const MATCHING: &[&str] = &[
    r".*",
    r"Shop\.\w{11}-k",
    r"Shop\.[\w-]{1,20}",
    r"[\w-.]+",
    r"\QShop.orders\E.*",
    r".*\Q2024-k",
    r"Shop\.(orders.*|{env})",
    r"Shop.*|a{,3}|a{01}|a{1|}|]",
    r"[a-zA-Z0-9._-]{1,249}",
    r".{1,1000}",
    r"(.?){1000}",
    r"(?i)SHOP\.ORDERS_\d{4}-\x{212a}",
    r"(?i:s)hop(?-i)(?s).+?",
    r"(?)(?P<a>S)(?<b>h).*",
    r"^\AShop\b.o\Br.*\z$",
    r"\123\x68\x{6f}p\.orders\_2024\-k",
    r"\p{Lu}\pL+\p{Po}\P{^Ll}+\p{Pc}\pN+\p{Pd}\p{Latin}",
    r"[[:upper:]][[:^digit:]]+[[:xdigit:]]+[[:punct:]][^\p{Greek}]",
    r"[]S][[h][^]]+",
    r"[S&&x][h~~][+--o].*",
    r"S(?i)*hop.*",
    r"Shop.*(x{1000}){0,1000}",
];

const NOT_MATCHING: &[&str] = &[
    r"Shop",
    r"orders.*",
    r"shop.*",
    r"(?i:S)HOP.*",
    r"((?i)s)HOP.*",
    r"(?i)[^s].*",
    r"(?i)\P{Ll}.*",
    r".{1,17}",
    r".{19,}",
    r"\<Shop.*",
    r"S hop.*",
    r"\x{d800}",
    r"(x{1000}){1000}",
];

const INVALID: &[&str] = &[
    r"(",
    r"a)|(b",
    r"[a",
    r"[]",
    r"[z-a]",
    r"[a-z_--0-9]",
    r"[a-\d]",
    r"[[:nope:]]",
    r"[\b]",
    r"*a",
    r"a|+",
    r"a**",
    r"a++",
    r"a{2}{3}",
    r"{*",
    r"a{1001}",
    r"a{3,2}",
    r"a{99999999999999999999}",
    r"\",
    r"\1",
    r"\8",
    r"\e",
    r"\h",
    r"\C",
    r"\E",
    r"\Z",
    r"\u0041",
    r"\x4",
    r"\x{}",
    r"\x{+41}",
    r"\x{110000}",
    r"\p{Letter}",
    r"\p{Alpha}",
    r"\p{greek}",
    r"\p",
    r"(?=a)",
    r"(?!a)",
    r"(?<=a)b",
    r"(?>a)",
    r"(?x)a",
    r"(?u)a",
    r"(?i-)a",
    r"(?#a)",
    r"(?P<>a)",
    r"(?P<a.b>c)",
    r"(?P<a>b)(?P<a>c)",
];

#[test]
fn patterns_match_whole_names_as_in_re2j() {
    for (patterns, expected) in [(MATCHING, true), (NOT_MATCHING, false)] {
        for text in patterns {
            let found = TopicPattern::new(text).map(|pattern| pattern.matches(TOPIC));
            assert_eq!(found, Ok(expected), "{text}");
        }
    }
}

#[test]
fn what_re2j_rejects_is_rejected() {
    for text in INVALID {
        assert!(TopicPattern::check(text).is_err(), "{text}");
    }
}

#[test]
fn counts_are_exact_up_to_the_longest_name() {
    let longest = "a".repeat(249);
    let cases = [
        ("a{249}", true),
        ("a{250}", false),
        ("a{1,248}", false),
        ("(a?){0,248}", false),
        ("(aaa){0,83}", true),
        ("(aaa){0,82}", false),
    ];
    for (text, expected) in cases {
        let pattern = TopicPattern::new(text).unwrap();
        assert_eq!(pattern.matches(&longest), expected, "{text}");
    }
}

#[test]
fn whatever_passes_the_size_limits_compiles() {
    let nested = |depth: usize| format!("{}a{}", "(b|c".repeat(depth), ")".repeat(depth));
    let names: Vec<String> = (0..1_000)
        .map(|n| format!("department.service.event.{n}"))
        .collect();
    let widest = "(([acegikmoqsuwyACEGIKMOQSUWY02468]?){120}){200}";
    for text in [nested(DEPTH_MAX - 1), names.join("|"), widest.to_owned()] {
        assert!(TopicPattern::new(&text).is_ok());
    }
    let stacked = format!("a{}", "*(?i)".repeat(DEPTH_MAX + 1));
    let long = "a".repeat(TEXT_BYTES_MAX + 1);
    let expanding = format!("{}a?{}", "(".repeat(20), "){200}".repeat(20));
    for text in [nested(5_000), stacked, long, expanding] {
        assert_eq!(TopicPattern::check(&text), Err(PatternError::TooLarge));
    }
}
