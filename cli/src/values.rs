//! Parsers of values that several commands take.

use kafka_client::clock::wall_clock_ms;

pub(crate) fn parse_pair(text: &str) -> Result<(String, String), &'static str> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err("expected KEY=VALUE"),
    }
}

/// Returns milliseconds since 1970.
pub(crate) fn parse_time(text: &str) -> Result<i64, &'static str> {
    time_at(text, wall_clock_ms()).ok_or(
        "expected a time with its zone (2030-01-31T12:00:00Z), an age (15m), or milliseconds since 1970",
    )
}

fn time_at(text: &str, now_ms: i64) -> Option<i64> {
    let text = text.trim();
    if let Ok(ms) = text.parse::<i64>() {
        let looks_like_seconds = (1_000_000_000..10_000_000_000).contains(&ms);
        return (ms >= 0 && !looks_like_seconds).then_some(ms);
    }
    if let Ok(time) = chrono::DateTime::parse_from_rfc3339(text) {
        return Some(time.timestamp_millis().max(0));
    }
    let age = humantime::parse_duration(text).ok()?.as_millis();
    Some((now_ms - i64::try_from(age).unwrap_or(i64::MAX)).max(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_absolute_or_an_age_and_never_negative() {
        for (text, expected) in [
            ("1500", Some(1_500)),
            ("1970-01-01T02:00:01+02:00", Some(1_000)),
            ("1960-01-01T00:00:00Z", Some(0)),
            ("1m", Some(40_000)),
            ("2d", Some(0)),
            ("-1", None),
            ("1798726000", None),
            ("2030-01-31T12:00:00", None),
        ] {
            assert_eq!(time_at(text, 100_000), expected, "{text}");
        }
    }
}
