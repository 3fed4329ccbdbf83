//! One configuration key: its type, its default, and which values it takes, worded as Kafka words it. The tables of keys are in
//! `topic_config.rs`.

use crate::connection_limits::parse_overrides;
use std::fmt::Display;

/// The numbers that DescribeConfigs uses (`ConfigType` in its schema).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i8)]
pub enum ConfigType {
    Boolean = 1,
    String = 2,
    Int = 3,
    Short = 4,
    Long = 5,
    Double = 6,
    List = 7,
    Class = 8,
    Password = 9,
}

#[derive(Debug)]
pub struct ConfigKey {
    pub name: &'static str,
    pub kind: ConfigType,
    pub default: &'static str,
    pub documentation: &'static str,
    /// For a topic's key: the broker's key that gives its default.
    pub broker_key: Option<&'static str>,
    /// False: accepted, kept and shown, but nothing reads it.
    pub acts: bool,
    /// Kafka shows none as its default: a key of another unit may stand for it, or there is none.
    pub shown_unset: bool,
    /// That key and its default.
    pub instead_of: Option<(&'static str, &'static str)>,
    check: Check,
}

/// Which values a key takes.
#[derive(Debug)]
enum Check {
    Boolean,
    /// Inclusive bounds.
    Number(i64, i64),
    Decimal(f64, f64),
    /// Inclusive bounds, or one number beside them.
    NumberOr(i64, i64, i64),
    OneOf(&'static [&'static str]),
    /// `*`, or partitions each with a broker.
    Replicas,
    /// IP addresses, each with a number of connections.
    AddressCounts,
    /// The function accepts the value. The text says what is expected.
    Satisfies(fn(&str) -> bool, &'static str),
    Anything,
}

impl ConfigKey {
    /// The value as it counts: blanks around it, a plus sign before a number and the case of a boolean are no part of it, as in
    /// Kafka. `Err` is the text for the client.
    pub fn read<'a>(&self, value: &'a str) -> Result<&'a str, String> {
        let refuse = |value: &dyn Display, why: &str| {
            let name = self.name;
            Err(format!(
                "Invalid value {value} for configuration {name}: {why}"
            ))
        };
        let trimmed = trimmed(value);
        match self.check {
            Check::Boolean if trimmed.eq_ignore_ascii_case("true") => Ok("true"),
            Check::Boolean => match trimmed.eq_ignore_ascii_case("false") {
                true => Ok("false"),
                false => refuse(&value, "Expected value to be either true or false"),
            },
            Check::NumberOr(min, max, other) => match trimmed.parse::<i64>() {
                Ok(number) if (min..=max).contains(&number) || number == other => {
                    Ok(trimmed.trim_start_matches('+'))
                }
                Ok(number) => refuse(
                    &number,
                    &format!("Value must be between {min} and {max} or equal to {other}"),
                ),
                Err(_) => refuse(&value, "Not a number of type INT"),
            },
            Check::Number(min, max) => {
                let number = trimmed.parse::<i64>().ok();
                match number.filter(|number| self.kind != ConfigType::Int || is_int(*number)) {
                    Some(number) if number < min => {
                        refuse(&number, &format!("Value must be at least {min}"))
                    }
                    Some(number) if number > max => {
                        refuse(&number, &format!("Value must be no more than {max}"))
                    }
                    Some(_) => Ok(trimmed.trim_start_matches('+')),
                    None if self.kind == ConfigType::Int => {
                        refuse(&value, "Not a number of type INT")
                    }
                    None => refuse(&value, "Not a number of type LONG"),
                }
            }
            Check::Decimal(min, max) => match trimmed.parse::<f64>() {
                Ok(number) if number < min => {
                    refuse(&trimmed, &format!("Value must be at least {min}"))
                }
                Ok(number) if number > max => {
                    refuse(&trimmed, &format!("Value must be no more than {max}"))
                }
                Ok(number) if !number.is_nan() => Ok(trimmed),
                Ok(_) | Err(_) => refuse(&value, "Not a number of type DOUBLE"),
            },
            Check::Replicas if trimmed.split(',').all(is_replica) => Ok(trimmed),
            Check::Replicas => refuse(
                &format_args!("[{trimmed}]"),
                &format!(
                    "{} must be the literal '*' or a list of replicas in the following format: [partitionId]:[brokerId],[partitionId]:[brokerId],...",
                    self.name
                ),
            ),
            Check::AddressCounts => match parse_overrides(trimmed) {
                Some(_) => Ok(trimmed),
                None => refuse(&value, "Expected a list of IP_ADDRESS:COUNT"),
            },
            Check::Satisfies(accepts, _) if accepts(trimmed) => Ok(trimmed),
            Check::Satisfies(_, expected) => refuse(&value, expected),
            Check::Anything => Ok(trimmed),
            Check::OneOf(values) => {
                let known = |item: &str| values.contains(&self::trimmed(item));
                let all_known = match self.kind {
                    // An empty list may be one of them, an empty item is not.
                    ConfigType::List if !trimmed.is_empty() => trimmed
                        .split(',')
                        .all(|item| known(item) && !self::trimmed(item).is_empty()),
                    _ => known(trimmed),
                };
                let words = values.iter().filter(|word| !word.is_empty());
                let words: Vec<&str> = words.copied().collect();
                match all_known {
                    true => Ok(trimmed),
                    false => refuse(
                        &value,
                        &format!("String must be one of: {}", words.join(", ")),
                    ),
                }
            }
        }
    }

    pub(crate) const fn documented(mut self, documentation: &'static str) -> Self {
        self.documentation = documentation;
        self
    }

    /// For a number: a bound below that of its type.
    pub(crate) const fn at_most(mut self, max: i64) -> Self {
        if let Check::Number(min, _) = self.check {
            self.check = Check::Number(min, max);
        }
        self
    }

    /// For one of several words: any number of them, with commas between.
    pub(crate) const fn of_several(mut self) -> Self {
        self.kind = ConfigType::List;
        self
    }

    /// It goes before that one of the broker's.
    pub(crate) const fn before(mut self, broker_key: Option<&'static str>) -> Self {
        self.broker_key = broker_key;
        self
    }

    pub(crate) const fn shown_unset(mut self) -> Self {
        self.shown_unset = true;
        self
    }

    /// Shown as unset, for the default is that of another key. Where this one is set, it goes before that.
    pub(crate) const fn instead_of(mut self, name: &'static str, default: &'static str) -> Self {
        self.instead_of = Some((name, default));
        self.shown_unset()
    }

    pub(crate) const fn without_effect(mut self) -> Self {
        self.acts = false;
        self
    }
}

/// Without the blanks around it, which are what Java's `trim` takes for blanks.
pub(crate) fn trimmed(value: &str) -> &str {
    value.trim_matches(|character| character <= ' ')
}

/// A partition and a broker, or all of them. Kafka also accepts an empty item.
fn is_replica(item: &str) -> bool {
    let is_number = |part: &str| trimmed(part).parse::<u32>().is_ok();
    let pair = item.split_once(':');
    item == "*"
        || trimmed(item).is_empty()
        || pair.is_some_and(|(partition, broker)| is_number(partition) && is_number(broker))
}

fn is_int(number: i64) -> bool {
    i32::try_from(number).is_ok()
}

const fn key(
    name: &'static str,
    kind: ConfigType,
    default: &'static str,
    check: Check,
    broker_key: Option<&'static str>,
) -> ConfigKey {
    ConfigKey {
        name,
        kind,
        default,
        documentation: "",
        broker_key,
        acts: true,
        shown_unset: false,
        instead_of: None,
        check,
    }
}

/// A key that nothing reads, of whose values only the type is known. Without a default it is shown as unset.
pub(crate) fn of_type(
    name: &'static str,
    kind: ConfigType,
    default: Option<&'static str>,
) -> ConfigKey {
    let check = match kind {
        ConfigType::Boolean => Check::Boolean,
        ConfigType::Int => Check::Number(i64::from(i32::MIN), i64::from(i32::MAX)),
        ConfigType::Short => Check::Number(i64::from(i16::MIN), i64::from(i16::MAX)),
        ConfigType::Long => Check::Number(i64::MIN, i64::MAX),
        ConfigType::Double => Check::Decimal(f64::MIN, f64::MAX),
        ConfigType::String | ConfigType::List | ConfigType::Class | ConfigType::Password => {
            Check::Anything
        }
    };
    ConfigKey {
        acts: false,
        shown_unset: default.is_none(),
        ..key(name, kind, default.unwrap_or_default(), check, None)
    }
}

pub(crate) const fn boolean(
    name: &'static str,
    default: &'static str,
    broker: Option<&'static str>,
) -> ConfigKey {
    key(name, ConfigType::Boolean, default, Check::Boolean, broker)
}

pub(crate) const fn int(
    name: &'static str,
    default: &'static str,
    min: i64,
    broker: Option<&'static str>,
) -> ConfigKey {
    let bounds = Check::Number(min, i32::MAX as i64);
    key(name, ConfigType::Int, default, bounds, broker)
}

pub(crate) const fn long(
    name: &'static str,
    default: &'static str,
    min: i64,
    broker: Option<&'static str>,
) -> ConfigKey {
    let bounds = Check::Number(min, i64::MAX);
    key(name, ConfigType::Long, default, bounds, broker)
}

/// One of `values`.
pub(crate) const fn string(
    name: &'static str,
    default: &'static str,
    values: &'static [&'static str],
    broker: Option<&'static str>,
) -> ConfigKey {
    let words = Check::OneOf(values);
    key(name, ConfigType::String, default, words, broker)
}

/// A string that `accepts` checks. `expected` is the reason in the error.
pub(crate) const fn checked(
    name: &'static str,
    default: &'static str,
    accepts: fn(&str) -> bool,
    expected: &'static str,
) -> ConfigKey {
    let check = Check::Satisfies(accepts, expected);
    key(name, ConfigType::String, default, check, None)
}

pub(crate) const fn double(
    name: &'static str,
    default: &'static str,
    bounds: (f64, f64),
    broker: Option<&'static str>,
) -> ConfigKey {
    let bounds = Check::Decimal(bounds.0, bounds.1);
    key(name, ConfigType::Double, default, bounds, broker)
}

/// A number between bounds, or `otherwise`, which is the default.
pub(crate) const fn level(
    name: &'static str,
    bounds: (i64, i64),
    (otherwise, default): (i64, &'static str),
    broker: Option<&'static str>,
) -> ConfigKey {
    let check = Check::NumberOr(bounds.0, bounds.1, otherwise);
    key(name, ConfigType::Int, default, check, broker)
}

/// A list of any strings, empty by default.
pub(crate) const fn list(name: &'static str) -> ConfigKey {
    key(name, ConfigType::List, "", Check::Anything, None)
}

/// Connection limits for single addresses, none by default.
pub(crate) const fn address_counts(name: &'static str) -> ConfigKey {
    key(name, ConfigType::String, "", Check::AddressCounts, None)
}

/// Replicas whose catching up is to be slowed down.
pub(crate) const fn replicas(name: &'static str) -> ConfigKey {
    key(name, ConfigType::List, "", Check::Replicas, None)
}
