//! The parser of every point in time on a command line. Results are Unix milliseconds.
//!
//! A misread time rewinds a group or deletes a whole log, so the parser never guesses a unit.

use chrono::{DateTime, Days, FixedOffset, Local, NaiveDate, NaiveTime, SecondsFormat, TimeZone};
use control_api::backup::HistoryGap;
use kafka_client::clock::wall_clock_ms;
use process_support::parse::{self, MILLISECONDS};
use std::ops::Range;

/// The years 1990 to 2099. A time in this range falls outside of it in any other unit.
const PLAUSIBLE_MS: Range<i64> = 631_152_000_000..4_102_444_800_000;
/// How far the clock that a time was read from may be ahead of this host's.
const CLOCK_SKEW_MS_MAX: i64 = 10_000;
const EXPECTED: &str = "expected a date in UTC (2026-01-31), a time with its zone \
    (2026-01-31T12:00:00Z), an age (15m), or Unix milliseconds";

/// Parses a date in UTC, an RFC 3339 time, an age such as `15m`, or Unix milliseconds.
pub(crate) fn parse_time(text: &str) -> Result<i64, String> {
    parse_at(text.trim(), wall_clock_ms())
}

/// Like [`parse_time`], for a command that deletes or skips the records before the time.
pub(crate) fn parse_past_time(text: &str) -> Result<i64, String> {
    let time_ms = parse_time(text)?;
    let now_ms = wall_clock_ms();
    if time_ms > now_ms + CLOCK_SKEW_MS_MAX {
        return Err(format!(
            "{} is in the future (it is now {}); check the date and the time zone",
            format_time(time_ms),
            format_time(now_ms)
        ));
    }
    Ok(time_ms)
}

/// Like [`parse_past_time`], and also the last time that this host's clock showed a time of day.
pub(crate) fn parse_restore_time(text: &str) -> Result<i64, String> {
    match text.trim().parse() {
        Ok(time) => last_occurrence(time, &Local::now()),
        Err(_) => parse_past_time(text),
    }
}

fn last_occurrence<Z: TimeZone>(time: NaiveTime, now: &DateTime<Z>) -> Result<i64, String> {
    let days_ago = Days::new((time > now.time()).into());
    let local = (now.date_naive() - days_ago).and_time(time);
    let found = local.and_local_timezone(now.timezone()).single();
    let ambiguous = "the clocks were changed at this time; add its date and its zone";
    Ok(found.ok_or(ambiguous)?.timestamp_millis())
}

/// Formats Unix milliseconds as RFC 3339, in UTC.
pub(crate) fn format_time(time_ms: i64) -> String {
    match DateTime::from_timestamp_millis(time_ms) {
        Some(time) => time.to_rfc3339_opts(SecondsFormat::AutoSi, true),
        None => time_ms.to_string(),
    }
}

/// The refusal of a restore, with the times that `--at` accepts instead.
pub(crate) fn describe_gap(gap: HistoryGap) -> String {
    let before = format_time(gap.before_ms);
    match gap.after_ms.map(format_time) {
        Some(after) => format!("{gap}; the nearest times that it has are {before} and {after}"),
        None => format!("{gap}; the last time that it has is {before}"),
    }
}

fn parse_at(text: &str, now_ms: i64) -> Result<i64, String> {
    if text.starts_with('-') {
        return Err("a time cannot be negative; an age such as 15m has no sign".to_owned());
    }
    match text.parse::<i64>() {
        Ok(time_ms) if time_ms == 0 || PLAUSIBLE_MS.contains(&time_ms) => Ok(time_ms),
        _ if text.parse::<f64>().is_ok() => Err(explain_number(text)),
        _ if text.contains('-') => parse_calendar_time(text),
        _ => parse_age(text, now_ms),
    }
}

fn parse_calendar_time(text: &str) -> Result<i64, String> {
    let (date, rest) = NaiveDate::parse_and_remainder(text, "%Y-%m-%d")
        .map_err(|_| format!("this is not a valid date; {EXPECTED}"))?;
    let time_ms = match parse_with_zone(text) {
        Some(time) => time.timestamp_millis(),
        None if rest.is_empty() => date.and_time(NaiveTime::MIN).and_utc().timestamp_millis(),
        None if parse_with_zone(&format!("{text}Z")).is_some() => {
            return Err("the time zone is missing; add Z for UTC, or one like +02:00".to_owned());
        }
        None => return Err(EXPECTED.to_owned()),
    };
    if time_ms < 0 {
        return Err(format!("{date} is before 1970; check the year"));
    }
    Ok(time_ms)
}

/// Also accepts a space for the `T`, and a time without seconds.
fn parse_with_zone(text: &str) -> Option<DateTime<FixedOffset>> {
    text.parse()
        .or_else(|_| DateTime::parse_from_str(text, "%Y-%m-%dT%H:%M%#z"))
        .or_else(|_| DateTime::parse_from_str(text, "%Y-%m-%d %H:%M%#z"))
        .ok()
}

fn parse_age(text: &str, now_ms: i64) -> Result<i64, String> {
    let duration = parse::duration(MILLISECONDS, 0..=i64::MAX);
    match duration(text).map(|age_ms| now_ms - age_ms) {
        Ok(time_ms) if time_ms >= PLAUSIBLE_MS.start => Ok(time_ms),
        Ok(_) => Err(
            "a number with a unit is an age, and this one reaches back before 1990; \
            write Unix milliseconds without a unit"
                .to_owned(),
        ),
        Err(_) if duration(&text.replace('M', "m")).is_ok() => {
            Err("the unit M is ambiguous; write `min` or `months`".to_owned())
        }
        Err(_) => Err(EXPECTED.to_owned()),
    }
}

/// Says what a number that is not plausible as Unix milliseconds probably is.
fn explain_number(text: &str) -> String {
    let digits = text.split_once('.').map_or(text, |(whole, _)| whole);
    let Ok(number) = digits.parse::<i64>() else {
        return EXPECTED.to_owned();
    };
    if let Some(date) = compact_date(digits) {
        return format!(
            "this looks like a date without separators; write {date} or {date}THH:MM:SSZ"
        );
    }
    for (unit, time_ms) in [
        ("seconds", number.saturating_mul(1_000)),
        ("milliseconds with a fraction", number),
        ("microseconds", number / 1_000),
        ("nanoseconds", number / 1_000_000),
    ] {
        if PLAUSIBLE_MS.contains(&time_ms) {
            return format!(
                "this looks like Unix {unit}; write {}, or {time_ms} in milliseconds",
                format_time(time_ms)
            );
        }
    }
    let cause = match number < PLAUSIBLE_MS.start {
        true => "before 1990, so a unit or a digit may be missing",
        false => "after 2099",
    };
    format!("as Unix milliseconds this is {cause}; {EXPECTED}")
}

/// The date of `YYYYMMDD`, which hours, minutes and seconds may follow.
fn compact_date(digits: &str) -> Option<NaiveDate> {
    let date = NaiveDate::parse_from_str(digits.get(..8)?, "%Y%m%d").ok()?;
    (digits.starts_with("20") && matches!(digits.len(), 8 | 10 | 12 | 14)).then_some(date)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_of_day_is_the_last_one_in_the_zone_of_the_host() {
        let now = DateTime::parse_from_rfc3339("2027-01-08T10:30:00+02:00").unwrap();
        let at = |text: &str| format_time(last_occurrence(text.parse().unwrap(), &now).unwrap());
        assert_eq!(at("10:00"), "2027-01-08T08:00:00Z");
        assert_eq!(at("10:30:01"), "2027-01-07T08:30:01Z");
    }
}
