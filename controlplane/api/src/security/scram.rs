//! SCRAM credentials and the key derivation of RFC 5802 (KIP-84, KIP-554). The password itself is never stored.

use super::check_length;
use ring_crypto::{digest, hmac, pbkdf2};
use rkyv::{Archive, Deserialize, Serialize};
use std::fmt;
use std::num::NonZeroU32;

/// Kafka's bounds on the iterations of a credential.
pub const ITERATIONS_MIN: u32 = 4096;
pub const ITERATIONS_MAX: u32 = 16_384;
/// Clients send 16 to 64 bytes.
pub const SALT_BYTES_MAX: usize = 1024;

#[derive(
    Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash,
)]
#[rkyv(derive(PartialEq, Eq, PartialOrd, Ord))]
pub enum ScramMechanism {
    Sha256,
    Sha512,
}

impl ScramMechanism {
    pub const VALUES: [ScramMechanism; 2] = [ScramMechanism::Sha256, ScramMechanism::Sha512];

    /// The number in the Kafka protocol.
    pub const fn code(self) -> i8 {
        match self {
            ScramMechanism::Sha256 => 1,
            ScramMechanism::Sha512 => 2,
        }
    }

    pub fn from_code(code: i8) -> Option<Self> {
        Self::VALUES.into_iter().find(|it| it.code() == code)
    }

    /// The SASL mechanism name.
    pub const fn name(self) -> &'static str {
        match self {
            ScramMechanism::Sha256 => "SCRAM-SHA-256",
            ScramMechanism::Sha512 => "SCRAM-SHA-512",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::VALUES.into_iter().find(|it| it.name() == name)
    }

    /// The length of a hash, and so of every key.
    pub fn key_bytes(self) -> usize {
        self.hmac_algorithm().digest_algorithm().output_len()
    }

    pub fn hash(self, data: &[u8]) -> Vec<u8> {
        let algorithm = self.hmac_algorithm().digest_algorithm();
        digest::digest(algorithm, data).as_ref().to_vec()
    }

    pub fn hmac(self, key: &[u8], data: &[u8]) -> Vec<u8> {
        let key = hmac::Key::new(self.hmac_algorithm(), key);
        hmac::sign(&key, data).as_ref().to_vec()
    }

    /// PBKDF2, which takes milliseconds: never call it on a shard.
    pub fn salted_password(self, password: &[u8], salt: &[u8], iterations: u32) -> Vec<u8> {
        let algorithm = match self {
            ScramMechanism::Sha256 => pbkdf2::PBKDF2_HMAC_SHA256,
            ScramMechanism::Sha512 => pbkdf2::PBKDF2_HMAC_SHA512,
        };
        let iterations = NonZeroU32::new(iterations).unwrap_or(NonZeroU32::MIN);
        let mut salted = vec![0; self.key_bytes()];
        pbkdf2::derive(algorithm, iterations, salt, password, &mut salted);
        salted
    }

    fn hmac_algorithm(self) -> hmac::Algorithm {
        match self {
            ScramMechanism::Sha256 => hmac::HMAC_SHA256,
            ScramMechanism::Sha512 => hmac::HMAC_SHA512,
        }
    }
}

impl fmt::Display for ScramMechanism {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

/// `==` does not take constant time: authentication must not use it.
#[derive(Archive, Serialize, Deserialize, Clone, PartialEq, Eq)]
pub struct ScramCredential {
    pub salt: Vec<u8>,
    pub stored_key: Vec<u8>,
    pub server_key: Vec<u8>,
    pub iterations: u32,
}

impl ScramCredential {
    pub fn from_salted_password(
        mechanism: ScramMechanism,
        salt: Vec<u8>,
        iterations: u32,
        salted: &[u8],
    ) -> Self {
        ScramCredential {
            salt,
            stored_key: mechanism.hash(&mechanism.hmac(salted, b"Client Key")),
            server_key: mechanism.hmac(salted, b"Server Key"),
            iterations,
        }
    }

    /// Runs PBKDF2: see [`ScramMechanism::salted_password`].
    pub fn from_password(
        mechanism: ScramMechanism,
        salt: Vec<u8>,
        iterations: u32,
        password: &[u8],
    ) -> Self {
        let salted = mechanism.salted_password(password, &salt, iterations);
        Self::from_salted_password(mechanism, salt, iterations, &salted)
    }

    fn validate(&self, mechanism: ScramMechanism) -> Result<(), String> {
        let key_bytes = mechanism.key_bytes();
        let problem = if self.iterations < ITERATIONS_MIN {
            "Too few iterations".to_owned()
        } else if self.iterations > ITERATIONS_MAX {
            "Too many iterations".to_owned()
        } else if self.salt.len() > SALT_BYTES_MAX {
            format!("The salt is longer than {SALT_BYTES_MAX} bytes")
        } else if self.stored_key.len() != key_bytes || self.server_key.len() != key_bytes {
            format!("The keys of {mechanism} must have {key_bytes} bytes")
        } else {
            return Ok(());
        };
        Err(problem)
    }
}

/// Omits the salt and the keys.
impl fmt::Debug for ScramCredential {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut fields = f.debug_struct("ScramCredential");
        fields.field("iterations", &self.iterations);
        fields.finish_non_exhaustive()
    }
}

/// Changes of one user's credentials, applied all or not at all. A user exists while it has a credential.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct UserChange {
    pub name: String,
    /// `None` deletes the credential.
    pub credentials: Vec<(ScramMechanism, Option<ScramCredential>)>,
}

impl UserChange {
    /// Kafka answers an empty name and bad iterations with UNACCEPTABLE_CREDENTIAL.
    pub fn validate(&self) -> Result<(), String> {
        if self.name.is_empty() {
            return Err("Username must not be empty".to_owned());
        }
        check_length("user name", &self.name)?;
        for (place, (mechanism, credential)) in self.credentials.iter().enumerate() {
            if self.credentials[..place]
                .iter()
                .any(|it| it.0 == *mechanism)
            {
                let text = "A user credential cannot be altered twice in the same request";
                return Err(text.to_owned());
            }
            if let Some(credential) = credential {
                credential.validate(*mechanism)?;
            }
        }
        Ok(())
    }
}
