//! Reads a secret's file again while a server runs.

use super::{Key, Secret, State, read_keys};
use std::io;
use std::thread;
use std::time::Duration;
use tokio::sync::watch;
use tracing::{info, warn};

const RELOAD_PAUSE: Duration = Duration::from_millis(500);

/// Which changes of the file a reload takes over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replacement {
    /// Only those after which the server still talks to peers that have not reloaded yet.
    InSteps,
    AtOnce,
}

/// Tells a connection that the secret which admitted it may have been removed.
pub struct Revocation {
    state: watch::Receiver<State>,
    seen: u64,
}

impl Revocation {
    pub(crate) fn has_happened(&self) -> bool {
        self.state.borrow().revocations > self.seen
    }

    pub async fn wait(mut self) {
        let seen = self.seen;
        if self
            .state
            .wait_for(|it| it.revocations > seen)
            .await
            .is_err()
        {
            std::future::pending().await
        }
    }
}

impl Secret {
    /// Call it before the handshake.
    pub fn watch_revocation(&self) -> Revocation {
        let state = self.state.subscribe();
        let seen = state.borrow().revocations;
        Revocation { state, seen }
    }

    /// Why the file's present content is not in use.
    pub(crate) fn rejection(&self) -> Option<String> {
        self.state.borrow().rejection.clone()
    }

    /// Starts a thread that runs until the process ends.
    pub fn reload_in_background(&self, replacement: Replacement) -> io::Result<()> {
        if self.state.borrow().file.is_none() {
            return Ok(());
        }
        let secret = self.clone();
        let reloading = move || {
            loop {
                thread::sleep(RELOAD_PAUSE);
                secret.reload(replacement);
            }
        };
        let thread = thread::Builder::new().name("secret-reload".to_owned());
        thread.spawn(reloading).map(drop)
    }

    fn reload(&self, replacement: Replacement) {
        let Some(path) = self.state.borrow().file.clone() else {
            return;
        };
        let old = self.state.borrow().keys.clone();
        let read = read_keys(&path).and_then(|new| {
            let is_compatible = has(&old, &new[0]) && has(&new, &old[0]);
            if is_compatible || replacement == Replacement::AtOnce {
                return Ok(new);
            }
            Err(format!(
                "{} skips a step of the rotation; every server must accept a secret before one signs with it",
                path.display()
            ))
        });
        let rejection = read.as_ref().err().cloned();
        if let Some(error) = rejection.as_ref().filter(|_| rejection != self.rejection()) {
            warn!(
                error,
                "cannot reload the secret file; still using the previous secret"
            );
        }
        let new = read.ok().filter(|it| *it != old);
        if let Some(keys) = &new {
            let secrets = Vec::from_iter(keys.iter().map(Key::id));
            info!(file = %path.display(), ?secrets, "reloaded the secret file");
        }
        self.state.send_if_modified(|state| {
            state.rejection = rejection;
            let Some(keys) = new else {
                return false;
            };
            state.revocations += u64::from(!old.iter().all(|it| has(&keys, it)));
            state.keys = keys;
            true
        });
    }
}

fn has(keys: &[Key], key: &Key) -> bool {
    keys.iter()
        .any(|it| it.without_mark() == key.without_mark())
}

#[cfg(test)]
mod tests {
    use super::super::tests::file;
    use super::*;
    use std::task::{Context, Waker};

    const OLD: &str = "0123456789abcdef\n0123456789abcdef";
    const NEW: &str = "fedcba9876543210fedcba9876543210";

    #[test]
    fn a_rotation_takes_three_steps_and_none_may_be_skipped() {
        let path = file("rotated", OLD.as_bytes(), 0o600);
        let secret = Secret::load(Some(&path)).unwrap();
        let encrypted = secret.encrypt(b"salt", b"users".to_vec());
        let [old, new] = [OLD, NEW].map(|it| Secret::of(it.as_bytes()).ids().remove(0));
        let is_accepted = |key: &str| secret.accepts(&[], Secret::of(key.as_bytes()).sign(&[]));
        // Returns whether the connections are closed.
        let change = |text: String, ids: &[&String], is_rejected: bool| {
            let revocation = secret.watch_revocation();
            std::fs::write(&path, text).unwrap();
            secret.reload(Replacement::InSteps);
            assert_eq!(Vec::from_iter(&secret.ids()), ids);
            assert_eq!(secret.rejection().is_some(), is_rejected);
            let waiting = std::pin::pin!(revocation.wait());
            waiting
                .poll(&mut Context::from_waker(Waker::noop()))
                .is_ready()
        };
        assert!(!change(NEW.to_owned(), &[&old], true));
        assert!(!change(format!("{NEW}\naccept {OLD}"), &[&old], true));
        assert!(!change(String::new(), &[&old], true));
        assert!(!change(
            format!("{OLD}\r\naccept {NEW}\r\n"),
            &[&old, &new],
            false
        ));
        assert!(!change(
            format!("{NEW}\naccept {OLD}"),
            &[&new, &old],
            false
        ));
        assert!(is_accepted(OLD) && secret.decrypt(b"salt", &encrypted).is_some());
        assert!(change(NEW.to_owned(), &[&new], false));
        assert!(is_accepted(NEW) && !is_accepted(OLD));
        std::fs::remove_file(path).unwrap();
    }
}
