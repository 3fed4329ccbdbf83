//! Finds a user's SCRAM credential, or makes a decoy so that a login as an unknown user looks and costs the same as any other.

use super::failure::Failure;
use control_api::map::Map;
use control_api::secret::Secret;
use control_api::security::scram::{ITERATIONS_MIN, ScramCredential, ScramMechanism};
use std::collections::BTreeMap;
use subtle::ConstantTimeEq;

/// Users that are searched for a credential that the decoy can imitate.
const TEMPLATE_USERS_MAX: usize = 64;
const SALT_BYTES_DEFAULT: usize = 32;
/// Kafka's tools make salts of these characters.
const BASE36: &[u8; 36] = b"0123456789abcdefghijklmnopqrstuvwxyz";

/// What a login is checked against.
pub struct Credential {
    pub mechanism: ScramMechanism,
    pub scram: ScramCredential,
    pub is_decoy: bool,
}

impl Credential {
    /// Compares in constant time. A decoy accepts nothing.
    pub(super) fn check_stored_key(&self, stored_key: &[u8]) -> Result<(), Failure> {
        let matches = bool::from(self.scram.stored_key.as_slice().ct_eq(stored_key));
        match (self.is_decoy, matches) {
            (true, _) => Err(Failure::UnknownUser),
            (false, false) => Err(Failure::WrongPassword),
            (false, true) => Ok(()),
        }
    }
}

/// The cluster's users, and the key from which all brokers derive the same decoys.
pub struct Users<'a> {
    pub users: &'a Map<String, BTreeMap<ScramMechanism, ScramCredential>>,
    pub secret: &'a Secret,
    /// Keys the decoys of a cluster that has no secret file. A SASL listener tells it only to authenticated clients.
    pub cluster_id: &'a str,
}

impl Users<'_> {
    /// The credential for `wanted`. PLAIN passes `None` and gets SCRAM-SHA-256 if the user has it, and otherwise SCRAM-SHA-512.
    pub fn credential(&self, user: &str, wanted: Option<ScramMechanism>) -> Credential {
        // Made for known users too, so that both lookups take the same time.
        let decoy = self.decoy(user, wanted);
        match self.users.get(user).and_then(|all| select(all, wanted)) {
            Some((mechanism, scram)) => Credential {
                mechanism,
                scram: scram.clone(),
                is_decoy: false,
            },
            None => decoy,
        }
    }

    /// Has a real user's iteration count, salt length and salt alphabet, and a salt that is stable for each name.
    fn decoy(&self, user: &str, wanted: Option<ScramMechanism>) -> Credential {
        let mut candidates = self.users.values().take(TEMPLATE_USERS_MAX);
        let template = candidates.find_map(|all| select(all, wanted));
        let mechanism = template.map(|(mechanism, _)| mechanism).or(wanted);
        let mechanism = mechanism.unwrap_or(ScramMechanism::Sha256);
        let template = template.map(|(_, scram)| scram);

        let key = (self.secret).sign(&[b"millrace scram decoy", self.cluster_id.as_bytes()]);
        let seed = mechanism.hmac(&key, user.as_bytes());
        let blocks = (0u32..).flat_map(|block| mechanism.hmac(&seed, &block.to_be_bytes()));
        let salt_bytes = template.map_or(SALT_BYTES_DEFAULT, |scram| scram.salt.len());
        let mut salt: Vec<u8> = blocks.take(salt_bytes).collect();
        if template.is_some_and(|scram| scram.salt.iter().all(|byte| BASE36.contains(byte))) {
            for byte in &mut salt {
                *byte = BASE36[usize::from(*byte) % BASE36.len()];
            }
        }
        let scram = ScramCredential {
            salt,
            stored_key: vec![0; seed.len()],
            server_key: vec![0; seed.len()],
            iterations: template.map_or(ITERATIONS_MIN, |scram| scram.iterations),
        };
        Credential {
            mechanism,
            scram,
            is_decoy: true,
        }
    }
}

fn select(
    credentials: &BTreeMap<ScramMechanism, ScramCredential>,
    wanted: Option<ScramMechanism>,
) -> Option<(ScramMechanism, &ScramCredential)> {
    let mut all = credentials.iter().map(|(it, scram)| (*it, scram));
    all.find(|(mechanism, _)| wanted.is_none_or(|wanted| wanted == *mechanism))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::security::sasl::plain;
    use ScramMechanism::{Sha256, Sha512};

    const SALT: &[u8] = b"1q2w3e4r5t6y7u8i9o0p1a2s3d";

    fn lookup(secret: &[u8], user: &str, wanted: Option<ScramMechanism>) -> Credential {
        let salted = Sha512.salted_password(b"pencil", SALT, 4100);
        let scram = ScramCredential::from_salted_password(Sha512, SALT.to_vec(), 4100, &salted);
        let alice = ("alice".to_owned(), BTreeMap::from([(Sha512, scram)]));
        let users = Users {
            users: &Map::from_iter([alice]),
            secret: &Secret::of(secret),
            cluster_id: "cluster",
        };
        users.credential(user, wanted)
    }

    #[test]
    fn plain_checks_the_password_against_a_scram_credential() {
        let alice = lookup(b"a", "alice", None);
        assert_eq!(plain::verify(&alice, b"pencil"), Ok(()));
        assert_eq!(plain::verify(&alice, b"pen"), Err(Failure::WrongPassword));
        let bob = lookup(b"a", "bob", None);
        assert_eq!(plain::verify(&bob, b"pencil"), Err(Failure::UnknownUser));
        assert!(lookup(b"a", "alice", Some(Sha256)).is_decoy);
    }

    #[test]
    fn a_decoy_looks_like_a_real_credential_and_accepts_nothing() {
        let decoy = lookup(b"a", "bob", None);
        assert_eq!((decoy.mechanism, decoy.scram.iterations), (Sha512, 4100));
        assert_eq!(decoy.scram.salt.len(), SALT.len());
        assert!(decoy.scram.salt.iter().all(|byte| BASE36.contains(byte)));
        assert!(decoy.check_stored_key(&decoy.scram.stored_key).is_err());
    }

    #[test]
    fn a_decoy_salt_depends_on_the_name_and_the_secret() {
        let salt = |secret: &[u8], user| lookup(secret, user, Some(Sha512)).scram.salt;
        assert_eq!(salt(b"a", "bob"), salt(b"a", "bob"));
        assert_ne!(salt(b"a", "bob"), salt(b"a", "carol"));
        assert_ne!(salt(b"a", "bob"), salt(b"b", "bob"));
    }
}
