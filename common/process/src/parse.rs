//! Parsers for the values of flags, environment variables and configuration files, shared by all programs.
//!
//! Each accepts the forms that Kafka users type. An error says what is wrong with the value; the caller names the setting.

use clap::builder::{PathBufValueParser, TypedValueParser};
use encoding_rs::UTF_8;
use rustix::io::Errno;
use std::fmt::Display;
use std::io;
use std::net::{Ipv6Addr, UdpSocket};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

/// The byte order mark that some editors write at the start of a UTF-8 file.
pub const BOM: &[u8] = "\u{feff}".as_bytes();

/// The unit of a number that is written without one.
#[derive(Clone, Copy, Debug)]
pub struct Unit {
    name: &'static str,
    /// In bytes or in nanoseconds.
    size: u128,
}

const fn unit(name: &'static str, size: u128) -> Unit {
    Unit { name, size }
}

pub const BYTES: Unit = unit("bytes", 1);
pub const MIB: Unit = unit("MiB", 1 << 20);
pub const MILLISECONDS: Unit = unit("milliseconds", 1_000_000);
pub const SECONDS: Unit = unit("seconds", 1_000_000_000);
pub const MINUTES: Unit = unit("minutes", 60_000_000_000);

/// The integer type of a setting.
pub trait Integer: TryFrom<i128> + PartialOrd + Display + Clone + Send + Sync + 'static {}

impl<T: TryFrom<i128> + PartialOrd + Display + Clone + Send + Sync + 'static> Integer for T {}

/// A parser for a whole number.
pub fn number<T: Integer>(
    range: RangeInclusive<T>,
) -> impl Fn(&str) -> Result<T, String> + Clone + Send + Sync + 'static {
    move |text: &str| match text.trim().parse::<i128>() {
        Ok(number) => within(number, &range),
        Err(_) => Err("expected a whole number".to_owned()),
    }
}

/// A parser for a size such as `512MiB` or `2g`. Every prefix is a power of 1024. The result is a number of `unit`.
pub fn size<T: Integer>(
    unit: Unit,
    range: RangeInclusive<T>,
) -> impl Fn(&str) -> Result<T, String> + Clone + Send + Sync + 'static {
    move |text: &str| quantity(text, unit, &range, bytes, "a size such as 512MiB or 2GiB")
}

/// A parser for a duration such as `500ms` or `1h 30m`. The result is a number of `unit`.
pub fn duration<T: Integer>(
    unit: Unit,
    range: RangeInclusive<T>,
) -> impl Fn(&str) -> Result<T, String> + Clone + Send + Sync + 'static {
    let example = "a duration such as 500ms, 30s, 10m, 12h or 7d";
    move |text: &str| quantity(text, unit, &range, nanoseconds, example)
}

/// A parser for a path, in which a leading `~` is the home directory.
pub fn path() -> impl TypedValueParser<Value = PathBuf> {
    PathBufValueParser::new().try_map(|path: PathBuf| {
        // A directory that is really named `~` may hold a server's data.
        match path.exists() {
            true => Ok(path),
            false => expand_home(path, std::env::home_dir().as_deref()),
        }
    })
}

/// The items of a comma-separated list, without surrounding whitespace and without empty items.
pub fn items(text: &str) -> impl Iterator<Item = &str> {
    let items = text.split(',').map(str::trim);
    items.filter(|item| !item.is_empty())
}

/// One or more `HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Addresses(pub Vec<String>);

impl Addresses {
    /// The addresses of a flag that may be repeated.
    pub fn concat(lists: &[Addresses]) -> Vec<String> {
        lists.iter().flat_map(|list| list.0.clone()).collect()
    }
}

/// A comma-separated list of addresses to connect to. Node ids, as in Kafka's `controller.quorum.voters`, are ignored.
pub fn addresses(text: &str) -> Result<Addresses, String> {
    let list = items(text).map(|item| address(split_id(item).map_or(item, |(_, rest)| rest)));
    let list = list.collect::<Result<Vec<_>, _>>()?;
    match list.is_empty() {
        true => Err("expected at least one HOST:PORT".to_owned()),
        false => Ok(Addresses(list)),
    }
}

/// `ID@HOST:PORT`, as Kafka writes a voter, or `ID=HOST:PORT`.
pub fn voter(text: &str) -> Result<(u64, String), String> {
    match split_id(text) {
        Some((id, rest)) => Ok((id, address(rest)?)),
        None => Err(format!(
            "`{text}` has no controller id: write ID@HOST:PORT, such as 1@10.0.0.1:9093"
        )),
    }
}

/// An address to connect to, as `HOST:PORT`. A listener name such as `PLAINTEXT://` is removed.
pub fn address(text: &str) -> Result<String, String> {
    match host_and_port(text)? {
        ("", _) => Err(format!("`{}` has no host: write HOST:PORT", text.trim())),
        (_, 0) => Err(format!("cannot connect to port 0 of `{}`", text.trim())),
        (host, port) => Ok(format!("{host}:{port}")),
    }
}

/// An address to listen on, as `HOST:PORT`. As in Kafka, an empty host means all interfaces.
/// `[::]` takes both IPv6 and IPv4, and so means `0.0.0.0` on a kernel without IPv6.
pub fn listen_address(text: &str) -> Result<String, String> {
    match host_and_port(text)? {
        ("", port) => Ok(format!("0.0.0.0:{port}")),
        ("[::]", port) if lacks_ipv6() => Ok(format!("0.0.0.0:{port}")),
        (host, port) => Ok(format!("{host}:{port}")),
    }
}

/// The content of a text file: UTF-8, or the UTF-16 that PowerShell writes if a byte order mark
/// says so. The mark is removed. The caller adds the file's name to an error.
pub fn text(bytes: &[u8]) -> io::Result<String> {
    let (text, _, is_malformed) = UTF_8.decode(bytes);
    if is_malformed {
        let reason = "it is not valid text: save it as UTF-8";
        return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
    }
    Ok(text.into_owned())
}

/// As [`text`], for a file of which only ASCII parts matter. Malformed bytes become U+FFFD.
pub fn text_lossy(bytes: &[u8]) -> String {
    UTF_8.decode(bytes).0.into_owned()
}

fn within<T: Integer>(number: i128, range: &RangeInclusive<T>) -> Result<T, String> {
    let number = T::try_from(number).ok().filter(|it| range.contains(it));
    number.ok_or_else(|| format!("must be between {} and {}", range.start(), range.end()))
}

fn quantity<T: Integer>(
    text: &str,
    unit: Unit,
    range: &RangeInclusive<T>,
    measure: fn(&str) -> Option<u128>,
    example: &str,
) -> Result<T, String> {
    let (text, name) = (text.trim(), unit.name);
    let number = match text.parse::<i128>() {
        Ok(number) => number,
        Err(_) => {
            let has_unit = text.ends_with(|last: char| last.is_alphabetic());
            let amount = measure(text).filter(|_| has_unit);
            let amount =
                amount.ok_or_else(|| format!("expected a number of {name}, or {example}"))?;
            if !amount.is_multiple_of(unit.size) {
                return Err(format!("must be a whole number of {name}"));
            }
            i128::try_from(amount / unit.size).unwrap_or(i128::MAX)
        }
    };
    within(number, range).map_err(|error| format!("{error} {name}"))
}

fn bytes(text: &str) -> Option<u128> {
    let binary = parse_size::Config::new().with_binary();
    binary.parse_size(text).ok().map(u128::from)
}

fn nanoseconds(text: &str) -> Option<u128> {
    // `M` is minutes to some people and months to others.
    let mut units = text.split(|character: char| !character.is_alphabetic());
    if units.any(|unit| unit == "M") {
        return None;
    }
    let duration = humantime::parse_duration(&text.to_lowercase());
    Some(duration.ok()?.as_nanos())
}

fn expand_home(path: PathBuf, home: Option<&Path>) -> Result<PathBuf, String> {
    match (path.strip_prefix("~").ok().map(Path::to_owned), home) {
        (Some(rest), Some(home)) => Ok(home.join(rest)),
        (Some(_), None) => Err("cannot expand `~`: set HOME or write the full path".to_owned()),
        (None, _) if path.to_string_lossy().starts_with('~') => {
            Err("`~USER` is not supported: write the full path".to_owned())
        }
        (None, _) => Ok(path),
    }
}

fn lacks_ipv6() -> bool {
    let socket = UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0));
    socket.is_err_and(|error| Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT))
}

fn split_id(text: &str) -> Option<(u64, &str)> {
    let (id, rest) = text.split_once(['@', '='])?;
    Some((id.trim().parse().ok()?, rest))
}

/// The host may be empty. An IPv6 address keeps its spelling, because controllers compare their peers' addresses as text.
fn host_and_port(text: &str) -> Result<(&str, u16), String> {
    let text = text.trim();
    if text.contains(',') {
        return Err("expected one HOST:PORT; a server has only one listener".to_owned());
    }
    let (listener, rest) = text.split_once("://").unwrap_or(("", text));
    let listener = listener.to_uppercase();
    let secure = ["SSL", "SASL", "TLS", "HTTPS"];
    if secure.iter().any(|word| listener.contains(word)) {
        return Err(format!(
            "{listener}:// is not supported: write HOST:PORT. Clients connect in plaintext; --tls-cert secures the connections between servers"
        ));
    }
    let parts = rest.trim_end_matches('/').rsplit_once(':');
    let Some((host, port)) = parts.filter(|(_, port)| !port.ends_with(']')) else {
        return Err(format!("`{text}` is not HOST:PORT, such as 10.0.0.1:9092"));
    };
    let Ok(port) = port.parse::<u16>() else {
        return Err(format!("`{port}` in `{text}` is not a port number"));
    };
    let inner = host.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    let inner = inner.unwrap_or(host);
    let without_zone = inner.split_once('%').map_or(inner, |(ip, _)| ip);
    let is_name_part = |it: char| it.is_alphanumeric() || ".-_".contains(it);
    if without_zone.parse::<Ipv6Addr>().is_ok() {
        Ok((host, port))
    } else if inner.chars().all(is_name_part) {
        Ok((inner, port))
    } else {
        Err(format!(
            "`{host}` is not a host name or IP address: write HOST:PORT, with commas between several"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_are_accepted_as_kafka_users_write_them() {
        for (text, expected) in [
            ("a:1", "a:1"),
            ("a:1, b:2,", "a:1 b:2"),
            (
                "PLAINTEXT://a:1,CONTROLLER://b.example.:2/",
                "a:1 b.example.:2",
            ),
            ("1@a:1, 2 = my_host:2\r", "a:1 my_host:2"),
            (
                "[::1]:1,::1:2,[fe80::1%eth0]:3",
                "[::1]:1 ::1:2 [fe80::1%eth0]:3",
            ),
        ] {
            assert_eq!(addresses(text).unwrap().0.join(" "), expected);
        }
        assert_eq!(listen_address("PLAINTEXT://:9092").unwrap(), "0.0.0.0:9092");
        assert_eq!(listen_address("a:0").unwrap(), "a:0");
        assert_eq!(voter("7@a:1"), Ok((7, "a:1".to_owned())));
    }

    #[test]
    fn an_address_that_cannot_work_is_rejected() {
        for (text, reason) in [
            ("", "at least one"),
            ("a", "is not HOST:PORT"),
            ("[::1]", "is not HOST:PORT"),
            (":1", "no host"),
            ("a:0", "port 0"),
            ("a:70000", "not a port number"),
            ("a:1 b:2", "commas"),
            ("a:1;b:2", "commas"),
            ("user@a:1", "not a host name"),
            ("sasl_ssl://a:1", "SASL_SSL:// is not supported"),
        ] {
            let error = addresses(text).unwrap_err();
            assert!(error.contains(reason), "{text}: {error}");
        }
        assert!(listen_address("A://:1,B://:2").is_err());
    }

    #[test]
    fn a_size_is_converted_to_the_unit_of_its_setting() {
        let mib = size(MIB, 1..=4096_usize);
        for text in ["1024", " +1024 ", "1GiB", "1g", "1 GB", "1024M", "1.0G"] {
            assert_eq!(mib(text), Ok(1024), "{text}");
        }
        for text in ["", "0", "-1", "5G", "1500k", "1.5", "1 024", "1,024", "1s"] {
            assert!(mib(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_duration_is_converted_to_the_unit_of_its_setting() {
        let minutes = duration(MINUTES, -1..=i64::MAX);
        for text in ["90", "90m", "90 min", "1h30m", "1H 30MIN", "5400s"] {
            assert_eq!(minutes(text), Ok(90), "{text}");
        }
        assert_eq!(minutes("-1"), Ok(-1));
        for text in ["", "-2", "90s", "90M", "1.5", "1GiB", "soon"] {
            assert!(minutes(text).is_err(), "{text}");
        }
    }

    #[test]
    fn only_a_leading_tilde_is_the_home_directory() {
        let expand = |path: &str| expand_home(path.into(), Some(Path::new("/users/a")));
        assert_eq!(expand("~/data").unwrap(), Path::new("/users/a/data"));
        assert_eq!(expand("~").unwrap(), Path::new("/users/a"));
        assert_eq!(expand("./~/data").unwrap(), Path::new("./~/data"));
        assert!(expand("~b/data").is_err());
        assert!(expand_home("~/data".into(), None).is_err());
    }

    #[test]
    fn every_byte_order_mark_is_removed() {
        let files: [&[u8]; 4] = [b"a", b"\xef\xbb\xbfa", b"\xff\xfea\0", b"\xfe\xff\0a"];
        for file in files {
            assert_eq!(text(file).unwrap(), "a");
        }
    }

    #[test]
    fn malformed_text_is_an_error() {
        let files: [&[u8]; 3] = [b"a\xe9", b"\xff\xfea\0b", b"\xfe\xff\0a\xd8\0"];
        for file in files {
            assert!(text(file).is_err());
            assert_eq!(text_lossy(file), "a\u{fffd}");
        }
    }
}
