//! A verify-only provider for `jsonwebtoken` on the library that rustls already uses. It has no HMAC algorithms.

use jsonwebtoken::crypto::{CryptoProvider, JwtVerifier, KeyUtils};
use jsonwebtoken::errors::{ErrorKind, Result};
use jsonwebtoken::signature::{Error as SignatureError, Verifier};
use jsonwebtoken::{Algorithm, DecodingKey, DecodingKeyKind};
use ring_crypto::signature::{self, RsaPublicKeyComponents, UnparsedPublicKey};

static PROVIDER: CryptoProvider = CryptoProvider {
    signer_factory: |_, _| Err(ErrorKind::UnsupportedAlgorithm.into()),
    verifier_factory: verifier,
    // These serve only to export keys and to compute thumbprints.
    key_utils: KeyUtils::new_unimplemented(),
};

pub(super) fn install() {
    // An error means that another listener has installed it.
    let _ = PROVIDER.install_default();
}

struct PublicKey {
    algorithm: Algorithm,
    key: DecodingKey,
}

fn verifier(algorithm: &Algorithm, key: &DecodingKey) -> Result<Box<dyn JwtVerifier>> {
    if algorithm.family() != key.family() {
        return Err(ErrorKind::InvalidAlgorithm.into());
    }
    Ok(Box::new(PublicKey {
        algorithm: *algorithm,
        key: key.clone(),
    }))
}

impl JwtVerifier for PublicKey {
    fn algorithm(&self) -> Algorithm {
        self.algorithm
    }
}

impl Verifier<Vec<u8>> for PublicKey {
    fn verify(&self, message: &[u8], signed: &Vec<u8>) -> std::result::Result<(), SignatureError> {
        let verified = match self.key.kind() {
            DecodingKeyKind::RsaModulusExponent { n, e } => {
                let parameters = match self.algorithm {
                    Algorithm::RS256 => &signature::RSA_PKCS1_2048_8192_SHA256,
                    Algorithm::RS384 => &signature::RSA_PKCS1_2048_8192_SHA384,
                    Algorithm::RS512 => &signature::RSA_PKCS1_2048_8192_SHA512,
                    Algorithm::PS256 => &signature::RSA_PSS_2048_8192_SHA256,
                    Algorithm::PS384 => &signature::RSA_PSS_2048_8192_SHA384,
                    Algorithm::PS512 => &signature::RSA_PSS_2048_8192_SHA512,
                    _ => return Err(SignatureError::new()),
                };
                let (n, e) = (without_leading_zeros(n), without_leading_zeros(e));
                RsaPublicKeyComponents { n, e }.verify(parameters, message, signed)
            }
            DecodingKeyKind::SecretOrDer(point) => {
                let parameters: &'static dyn signature::VerificationAlgorithm = match self.algorithm
                {
                    Algorithm::ES256 => &signature::ECDSA_P256_SHA256_FIXED,
                    Algorithm::ES384 => &signature::ECDSA_P384_SHA384_FIXED,
                    Algorithm::EdDSA => &signature::ED25519,
                    _ => return Err(SignatureError::new()),
                };
                UnparsedPublicKey::new(parameters, point).verify(message, signed)
            }
        };
        verified.map_err(|_| SignatureError::new())
    }
}

/// Some issuers publish the modulus with a sign byte (RFC 7518, section 6.3.1.1).
pub(super) fn without_leading_zeros(number: &[u8]) -> &[u8] {
    &number[number.iter().take_while(|byte| **byte == 0).count()..]
}

#[cfg(test)]
mod tests {
    use super::*;
    use ring_crypto::rand::SystemRandom;
    use ring_crypto::signature::{EcdsaKeyPair, Ed25519KeyPair, KeyPair};

    fn verifies(algorithm: Algorithm, key: &DecodingKey, message: &[u8], signed: &[u8]) -> bool {
        verifier(&algorithm, key).is_ok_and(|it| it.verify(message, &signed.to_vec()).is_ok())
    }

    #[test]
    fn es384_and_eddsa_verify_only_their_own_signatures() {
        let (random, p384) = (
            SystemRandom::new(),
            &signature::ECDSA_P384_SHA384_FIXED_SIGNING,
        );
        let document = EcdsaKeyPair::generate_pkcs8(p384, &random).unwrap();
        let ec = EcdsaKeyPair::from_pkcs8(p384, document.as_ref(), &random).unwrap();
        let ec_key = DecodingKey::from_ec_der(ec.public_key().as_ref());
        let ed = Ed25519KeyPair::from_seed_unchecked(&[7; 32]).unwrap();
        let ed_key = DecodingKey::from_ed_der(ed.public_key().as_ref());
        for (algorithm, key, signed) in [
            (Algorithm::ES384, ec_key, ec.sign(&random, b"a").unwrap()),
            (Algorithm::EdDSA, ed_key, ed.sign(b"a")),
        ] {
            assert!(verifies(algorithm, &key, b"a", signed.as_ref()));
            assert!(!verifies(algorithm, &key, b"b", signed.as_ref()));
            for other in [Algorithm::ES256, Algorithm::RS256, Algorithm::HS256] {
                assert!(!verifies(other, &key, b"a", signed.as_ref()));
            }
        }
    }
}
