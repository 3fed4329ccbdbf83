//! The cluster's secret: what a process shows to be let in, and what it demands of those it talks to.
//!
//! One file, the same on every machine of the cluster. During a rotation it has further secrets,
//! each after a line break and the word `accept`. A process signs only with the first.

mod reload;

pub use reload::{Replacement, Revocation};

use hmac::digest::CtOutput;
use hmac::{Hmac, Mac};
use process_support::parse::BOM;
use ring_crypto::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use sha2::Sha256;
use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::watch;

/// Shorter ones could be guessed. 32 random bytes, in hex or base64, are a good secret.
const SECRET_BYTES_MIN: usize = 32;
const SECRET_BYTES_MAX: usize = 4096;

const SECRETS_MAX: usize = 4;
const SEPARATOR: &[u8] = b"\naccept ";

/// What [`Secret::sign`] makes.
pub const PROOF_BYTES: usize = 32;

type HmacSha256 = Hmac<Sha256>;
pub(crate) type Proof = CtOutput<HmacSha256>;

/// Cheap to clone, never printed. A reload changes all clones.
#[derive(Clone, Default)]
pub struct Secret {
    state: watch::Sender<State>,
}

#[derive(Default)]
struct State {
    /// The first one signs. It is empty without a secret.
    keys: Vec<Key>,
    file: Option<PathBuf>,
    /// Why the file's present content is not in use.
    rejection: Option<String>,
    /// How many reloads have removed a key.
    revocations: u64,
}

#[derive(Clone, Default, PartialEq, Eq)]
struct Key(Arc<[u8]>);

impl Secret {
    pub fn none() -> Self {
        Secret::default()
    }

    /// The secret itself, as a file would hold it.
    pub fn of(key: &[u8]) -> Self {
        Secret::with_keys(vec![Key(key.into())], None)
    }

    /// Reads the file; `None` gives a process without a secret. The error is one line that names the file.
    pub fn load(path: Option<&Path>) -> Result<Self, String> {
        let keys = path.map(read_keys).transpose()?.unwrap_or_default();
        Ok(Secret::with_keys(keys, path.map(Path::to_owned)))
    }

    fn with_keys(keys: Vec<Key>, file: Option<PathBuf>) -> Self {
        let state = State {
            keys,
            file,
            ..State::default()
        };
        Secret {
            state: watch::Sender::new(state),
        }
    }

    pub fn is_some(&self) -> bool {
        !self.state.borrow().keys.is_empty()
    }

    /// Short names of the secrets that reveal nothing of them. The first is the one that signs.
    pub fn ids(&self) -> Vec<String> {
        self.state.borrow().keys.iter().map(Key::id).collect()
    }

    /// Shows whoever checks it with [`Secret::accepts`] that its maker knows the secret and means these parts, each of known length.
    pub fn sign(&self, parts: &[&[u8]]) -> [u8; PROOF_BYTES] {
        self.prove(parts).into_bytes().into()
    }

    /// Compares in a time that does not depend on where the two differ.
    pub fn accepts(&self, parts: &[&[u8]], proof: [u8; PROOF_BYTES]) -> bool {
        let proof = Proof::new(proof.into());
        self.accepted().iter().any(|it| it.prove(parts) == proof)
    }

    /// Whether a bearer token is one of the secrets. It takes as long as [`Secret::accepts`].
    pub fn accepts_token(&self, token: &[u8]) -> bool {
        self.is_some() && self.accepts(&[], Secret::of(token).sign(&[]))
    }

    /// Encrypts and authenticates. Each message needs a salt of its own, which selects the key.
    pub fn encrypt(&self, salt: &[u8], mut message: Vec<u8>) -> Vec<u8> {
        let (key, nonce) = self.signing_key().cipher(salt);
        (key.seal_in_place_append_tag(nonce, Aad::empty(), &mut message))
            .expect("the cipher takes messages of up to 256 GiB");
        message
    }

    /// `None` if the message was encrypted with another secret or salt, or was changed.
    pub fn decrypt(&self, salt: &[u8], encrypted: &[u8]) -> Option<Vec<u8>> {
        self.accepted().iter().find_map(|key| {
            let (key, nonce) = key.cipher(salt);
            let mut bytes = encrypted.to_vec();
            let opened = key.open_in_place(nonce, Aad::empty(), &mut bytes);
            opened.ok().map(|message| message.to_vec())
        })
    }

    /// The HMAC of these parts under the first secret. Each part must have a known length.
    pub(crate) fn prove(&self, parts: &[&[u8]]) -> Proof {
        self.signing_key().prove(parts)
    }

    fn signing_key(&self) -> Key {
        let state = self.state.borrow();
        state.keys.first().cloned().unwrap_or_default()
    }

    fn accepted(&self) -> Vec<Key> {
        let mut keys = self.state.borrow().keys.clone();
        keys.extend(Vec::from_iter(keys.iter().filter_map(Key::other_spelling)));
        if keys.is_empty() {
            keys.push(Key::default());
        }
        keys
    }
}

impl Key {
    fn prove(&self, parts: &[&[u8]]) -> Proof {
        let mut mac = HmacSha256::new_from_slice(&self.0).expect("HMAC takes a key of any length");
        parts.iter().for_each(|part| mac.update(part));
        mac.finalize()
    }

    /// Each key encrypts one message, so the nonce can be constant.
    fn cipher(&self, salt: &[u8]) -> (LessSafeKey, Nonce) {
        let key = self.prove(&[b"millrace encryption key", salt]).into_bytes();
        let key = UnboundKey::new(&CHACHA20_POLY1305, &key).expect("the key has 32 bytes");
        (LessSafeKey::new(key), Nonce::assume_unique_for_key([0; 12]))
    }

    /// The key without its byte order mark, or with one if it has none.
    ///
    /// Released versions treat the mark as a part of the key and accept nothing else. So a process signs with its key as the file has
    /// it, which keeps rolling upgrades working, and accepts both spellings.
    fn other_spelling(&self) -> Option<Key> {
        let other = match self.0.strip_prefix(BOM) {
            Some(rest) => rest.trim_ascii().to_vec(),
            None => [BOM, &self.0].concat(),
        };
        (other.len() >= SECRET_BYTES_MIN).then(|| Key(other.into()))
    }

    fn without_mark(&self) -> Key {
        Key(self
            .0
            .strip_prefix(BOM)
            .unwrap_or(&self.0)
            .trim_ascii()
            .into())
    }

    fn id(&self) -> String {
        let proof = self.without_mark().prove(&[b"millrace secret id"]);
        let bytes: [u8; PROOF_BYTES] = proof.into_bytes().into();
        format!(
            "{:08x}",
            u32::from_be_bytes(std::array::from_fn(|at| bytes[at]))
        )
    }
}

fn read_keys(path: &Path) -> Result<Vec<Key>, String> {
    let shown = path.display();
    let failed = |error: io::Error| format!("cannot read the secret file {shown}: {error}");
    let file = File::open(path).map_err(failed)?;
    let mode = file.metadata().map_err(failed)?.permissions().mode();
    check_private("secret file", path, mode)?;
    let mut bytes = Vec::new();
    let bytes_max = SECRETS_MAX * (SECRET_BYTES_MAX + SEPARATOR.len() + 2);
    (file.take(bytes_max as u64).read_to_end(&mut bytes)).map_err(failed)?;
    let mut keys = Vec::new();
    let mut rest = Some(&bytes[..]);
    while let Some(text) = rest {
        let end = text.windows(SEPARATOR.len()).position(|it| it == SEPARATOR);
        rest = end.map(|end| &text[end + SEPARATOR.len()..]);
        let key = text[..end.unwrap_or(text.len())].trim_ascii();
        let length = key.len();
        if !(SECRET_BYTES_MIN..=SECRET_BYTES_MAX).contains(&length) {
            return Err(format!(
                "the secret file {shown} holds {length} bytes, but a secret needs {SECRET_BYTES_MIN} to {SECRET_BYTES_MAX}; create one with `openssl rand -hex 32`"
            ));
        }
        keys.push(Key(key.into()));
    }
    if keys.len() > SECRETS_MAX {
        return Err(format!(
            "the secret file {shown} has more than {SECRETS_MAX} secrets"
        ));
    }
    Ok(keys)
}

/// Checks the mode of a file with a secret. Its group may read and write it, because the `fsGroup` of Kubernetes sets those bits.
/// Others may read it only where it is mounted into a container, whose default modes are 644 and 444.
pub fn check_private(what: &str, path: &Path, mode: u32) -> Result<(), String> {
    let shown = path.display();
    match mode & 0o007 {
        0 => Ok(()),
        0o004 if is_mounted_secret(path) => Ok(()),
        _ => Err(format!(
            "other users have access to the {what} {shown} (mode {:o}): chmod 600 {}",
            mode & 0o777,
            process_support::shell::quoted(path)
        )),
    }
}

/// The kubelet keeps a volume's files in a directory named `..TIMESTAMP`. With `subPath`, and in Docker, the file is a read-only mount of
/// its own. A read-only file system alone is not enough: systemd shows a service all of /etc that way.
fn is_mounted_secret(path: &Path) -> bool {
    use rustix::fs::{
        AtFlags, CWD, StatVfsMountFlags, StatxAttributes, StatxFlags, statvfs, statx,
    };
    let resolved = path.canonicalize().unwrap_or_default();
    let is_in_volume = resolved
        .iter()
        .any(|it| it.as_encoded_bytes().starts_with(b".."));
    let status = statx(CWD, path, AtFlags::empty(), StatxFlags::empty());
    let is_mount = status.is_ok_and(|it| it.stx_attributes.contains(StatxAttributes::MOUNT_ROOT));
    let is_read_only = statvfs(path).is_ok_and(|it| it.f_flag.contains(StatVfsMountFlags::RDONLY));
    is_in_volume || (is_mount && is_read_only)
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_some() {
            "Secret(..)"
        } else {
            "no secret"
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    pub(super) fn file(name: &str, text: &[u8], mode: u32) -> std::path::PathBuf {
        let path =
            std::env::temp_dir().join(format!("millrace-secret-{}-{name}", std::process::id()));
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(mode)).unwrap();
        path
    }

    #[test]
    fn a_proof_holds_for_the_same_secret_and_the_same_parts() {
        let (ours, theirs) = (Secret::of(&[1; 32]), Secret::of(&[2; 32]));
        let proof = ours.sign(&[b"one", b"two"]);
        assert!(ours.accepts(&[b"one", b"two"], proof));
        assert!(!ours.accepts(&[b"two", b"one"], proof));
        assert!(!theirs.accepts(&[b"one", b"two"], proof));
    }

    #[test]
    fn a_message_is_decrypted_only_with_its_secret_and_its_salt() {
        let (ours, theirs) = (Secret::of(&[1; 32]), Secret::of(&[2; 32]));
        let encrypted = ours.encrypt(b"salt", b"message".to_vec());
        assert!(!encrypted.starts_with(b"message"));
        assert_eq!(ours.decrypt(b"salt", &encrypted).unwrap(), b"message");
        assert_eq!(ours.decrypt(b"other", &encrypted), None);
        assert_eq!(ours.decrypt(b"salt", &encrypted[1..]), None);
        assert_eq!(theirs.decrypt(b"salt", &encrypted), None);
    }

    #[test]
    fn a_byte_order_mark_is_signed_with_but_not_required() {
        let (plain, marked) = ([b'a'; 32], [BOM, &[b'a'; 32]].concat());
        let path = file("marked", &marked, 0o600);
        let (loaded, plain) = (Secret::load(Some(&path)).unwrap(), Secret::of(&plain));
        fs::remove_file(path).unwrap();
        assert_eq!(loaded.sign(&[b"x"]), Secret::of(&marked).sign(&[b"x"]));
        assert!(plain.accepts(&[b"x"], loaded.sign(&[b"x"])));
        assert!(loaded.accepts(&[b"x"], plain.sign(&[b"x"])));
        assert!(!loaded.accepts(&[b"x"], Secret::none().sign(&[b"x"])));
    }

    #[test]
    fn a_secret_is_long_and_readable_by_its_owner_and_group_alone() {
        let good = file("good", b"0123456789abcdef0123456789abcdef\n", 0o440);
        let secret = Secret::load(Some(&good)).unwrap();
        assert!(!format!("{secret:?}").contains("0123"));
        let cases = [
            (file("open", &[7; 64], 0o604), "chmod 600"),
            (file("writable", &[7; 64], 0o662), "chmod 600"),
            (file("short", b"short\n", 0o600), "holds 5 bytes"),
            (
                file("long", &[7; SECRET_BYTES_MAX + 1], 0o600),
                "holds 4097",
            ),
            ("/nowhere/at-all".into(), "cannot read"),
        ];
        for (path, reason) in cases {
            let error = Secret::load(Some(&path)).unwrap_err();
            assert!(error.contains(reason) && !error.contains('\n'), "{error}");
            let _ = fs::remove_file(path);
        }
        fs::remove_file(good).unwrap();
    }
}
