//! Changes a running server's log levels. The changes are not stored, and they may expire.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tracing::level_filters::LevelFilter;
use tracing_subscriber::EnvFilter;

/// Stands for all of Millrace's own code. Libraries keep their level, because their debug output
/// may have credentials.
pub const ROOT: &str = "root";
/// Beside the loggers of a request: after how many milliseconds its changes end.
pub const EXPIRY_KEY: &str = "expiry.ms";

/// The prefixes of Millrace's own module paths.
const OWN_CRATES: [&str; 6] = [
    "control_api",
    "controlplane",
    "dataplane",
    "millrace",
    "process_support",
    "ring",
];
/// In any of these crates, the module of this name writes the audit log.
const AUDIT_MODULE: &str = "audit";
const LOGGERS_MAX: usize = 32;
const NAME_BYTES_MAX: usize = 128;
const EXPIRY_MAX: Duration = Duration::from_secs(365 * 86_400);

static LEVELS: Mutex<Option<Levels>> = Mutex::new(None);
static CHANGED: Condvar = Condvar::new();

struct Levels {
    /// The filter that the process was started with.
    base: String,
    overrides: BTreeMap<String, Override>,
    reload: Box<dyn Fn(EnvFilter) + Send>,
    has_expiry_thread: bool,
}

#[derive(Clone, Copy)]
struct Override {
    level: LevelFilter,
    until: Option<Instant>,
}

/// The checked changes of one request.
#[derive(Debug, Default)]
pub struct Changes {
    /// `None` restores the level that the process was started with.
    levels: BTreeMap<String, Option<LevelFilter>>,
    expiry: Option<Duration>,
}

impl Changes {
    /// Takes a logger with its level, or [`EXPIRY_KEY`] with a number.
    pub fn add(&mut self, name: &str, value: Option<&str>) -> Result<(), String> {
        if name == EXPIRY_KEY {
            self.expiry = value.map(parse_expiry).transpose()?;
            return Ok(());
        }
        // Kafka's tools allow no colon in a name.
        let name = name.replace('.', "::");
        check_logger(&name)?;
        let level = value.map(parse_level).transpose()?;
        self.levels.insert(name, level);
        check_count(self.levels.len())
    }

    /// Applies all changes or none.
    pub fn apply(&self) -> Result<(), String> {
        let mut guard = lock();
        let levels = guard.as_mut().ok_or("this process has no log")?;
        let mut overrides = levels.overrides.clone();
        let until = self.expiry.map(|it| now() + it);
        for (name, level) in &self.levels {
            match *level {
                Some(level) => overrides.insert(name.clone(), Override { level, until }),
                None => overrides.remove(name),
            };
        }
        check_count(overrides.len())?;
        if until.is_some() && !levels.has_expiry_thread {
            let thread = std::thread::Builder::new().name("log-levels".to_owned());
            let started = thread.spawn(expire_overrides);
            started.map_err(|error| format!("cannot start a thread: {error}"))?;
            levels.has_expiry_thread = true;
        }
        levels.overrides = overrides;
        levels.reload();
        CHANGED.notify_one();
        Ok(())
    }
}

/// Whether this module logs administrative changes. Denied requests are logged elsewhere.
pub(crate) fn is_audit(target: &str) -> bool {
    target.split("::").nth(1) == Some(AUDIT_MODULE)
}

/// For the audit log.
impl fmt::Display for Changes {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let levels = self.levels.iter().map(|(name, level)| match level {
            Some(level) => format!("{name}={level}"),
            None => format!("{name} unset"),
        });
        let expiry = self
            .expiry
            .map(|it| format!("{EXPIRY_KEY}={}", it.as_millis()));
        formatter.write_str(&Vec::from_iter(levels.chain(expiry)).join(","))
    }
}

/// The level of [`ROOT`] and of each changed logger, by Log4j's names.
pub fn current() -> BTreeMap<String, String> {
    let guard = lock();
    let Some(levels) = guard.as_ref() else {
        return BTreeMap::new();
    };
    let started = EnvFilter::new(&levels.base).max_level_hint();
    let mut named = BTreeMap::from([(ROOT, started.unwrap_or(LevelFilter::TRACE))]);
    named.extend((levels.overrides.iter()).map(|(name, it)| (name.as_str(), it.level)));
    let texts = named.into_iter();
    BTreeMap::from_iter(texts.map(|(name, it)| (name.to_owned(), it.to_string().to_uppercase())))
}

pub(crate) fn install(base: String, reload: impl Fn(EnvFilter) + Send + 'static) {
    *lock() = Some(Levels {
        base,
        overrides: BTreeMap::new(),
        reload: Box::new(reload),
        has_expiry_thread: false,
    });
}

impl Levels {
    /// Of two directives for one module the last wins, and a longer path wins over a shorter one.
    fn reload(&self) {
        let mut directives = vec![self.base.clone()];
        if let Some(root) = self.overrides.get(ROOT) {
            directives.extend(OWN_CRATES.map(|name| format!("{name}={}", root.level)));
        }
        for (name, it) in self.overrides.iter().filter(|(name, _)| *name != ROOT) {
            directives.push(format!("{name}={}", it.level));
        }
        // A lower level must not hide who has set it, or what they do next.
        if !self.overrides.is_empty() {
            directives.extend(OWN_CRATES.map(|name| format!("{name}::{AUDIT_MODULE}=info")));
        }
        (self.reload)(EnvFilter::new(directives.join(",")));
    }
}

fn expire_overrides() {
    let mut guard = lock();
    while let Some(levels) = guard.as_mut() {
        let count = levels.overrides.len();
        let now = now();
        (levels.overrides).retain(|_, it| it.until.is_none_or(|until| now < until));
        if levels.overrides.len() < count {
            levels.reload();
            tracing::warn!("a temporary log level has expired");
        }
        let next = levels.overrides.values().filter_map(|it| it.until).min();
        let waited = CHANGED.wait_timeout(guard, next.map_or(EXPIRY_MAX, |it| it - now));
        guard = waited.unwrap_or_else(PoisonError::into_inner).0;
    }
}

fn check_logger(name: &str) -> Result<(), String> {
    let is_path = name.len() <= NAME_BYTES_MAX
        && name
            .bytes()
            .all(|it| it.is_ascii_alphanumeric() || b"_:".contains(&it));
    let is_own = OWN_CRATES.iter().any(|it| name.starts_with(it));
    if is_audit(name) {
        return Err("the audit log cannot be changed".to_owned());
    }
    match name == ROOT || is_path && is_own {
        true => Ok(()),
        false => Err(format!(
            "a logger is {ROOT}, or a module path from the log such as dataplane::replica"
        )),
    }
}

fn check_count(count: usize) -> Result<(), String> {
    match count <= LOGGERS_MAX {
        true => Ok(()),
        false => Err(format!("at most {LOGGERS_MAX} loggers can be changed")),
    }
}

fn parse_level(text: &str) -> Result<LevelFilter, String> {
    let name = crate::logging::level_name(text.trim());
    // The parser also takes numbers and the empty text.
    let is_word = name.starts_with(char::is_alphabetic);
    let level = name.parse().ok().filter(|_| is_word);
    level.ok_or_else(|| "a log level is error, warn, info, debug, trace or off".to_owned())
}

fn parse_expiry(text: &str) -> Result<Duration, String> {
    let expiry = text.parse().ok().map(Duration::from_millis);
    let expiry = expiry.filter(|it| !it.is_zero() && *it <= EXPIRY_MAX);
    expiry.ok_or_else(|| format!("{EXPIRY_KEY} is a positive time of at most a year"))
}

fn lock() -> MutexGuard<'static, Option<Levels>> {
    LEVELS.lock().unwrap_or_else(PoisonError::into_inner)
}

#[allow(
    clippy::disallowed_methods,
    reason = "the log belongs to the real process"
)]
fn now() -> Instant {
    Instant::now()
}
