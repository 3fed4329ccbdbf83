//! The signature algorithms of TLS: those of *ring*, and from RustCrypto those that Java uses and *ring* lacks.

use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::signature::hazmat::PrehashVerifier;
use pkcs8::EncodePrivateKey;
use ring_crypto::digest::{self, SHA256, SHA384, SHA512};
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::crypto::ring::default_provider;
use rustls::pki_types::alg_id::{
    ECDSA_P256, ECDSA_P384, ECDSA_P521, ECDSA_SHA256, ECDSA_SHA384, ECDSA_SHA512,
};
use rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer,
};
use rustls::sign::{Signer, SigningKey, public_key_to_spki};
use rustls::{Error, SignatureAlgorithm, SignatureScheme};
use std::sync::{Arc, LazyLock};

type Algorithm = &'static dyn SignatureVerificationAlgorithm;

/// id-RSASSA-PSS without parameters (RFC 4055, section 3.1).
const RSA_PSS_KEY: AlgorithmIdentifier =
    AlgorithmIdentifier::from_slice(&[6, 9, 0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 1, 10]);

/// The first is the one that TLS 1.3 means by its scheme. In TLS 1.2, the scheme does not fix the curve.
static ECDSA_WITH_SHA512: [Ecdsa; 3] = [
    Ecdsa(Curve::P521, ECDSA_SHA512, &SHA512),
    Ecdsa(Curve::P384, ECDSA_SHA512, &SHA512),
    Ecdsa(Curve::P256, ECDSA_SHA512, &SHA512),
];
static P521_SHA384: Ecdsa = Ecdsa(Curve::P521, ECDSA_SHA384, &SHA384);
static P521_SHA256: Ecdsa = Ecdsa(Curve::P521, ECDSA_SHA256, &SHA256);

/// The rsa_pss_pss schemes of RFC 8446, for which rustls has no names.
static RSA_PSS: [(u16, RsaPssKey); 3] = [
    (
        0x0809,
        RsaPssKey(&webpki::ring::RSA_PSS_2048_8192_SHA256_LEGACY_KEY),
    ),
    (
        0x080a,
        RsaPssKey(&webpki::ring::RSA_PSS_2048_8192_SHA384_LEGACY_KEY),
    ),
    (
        0x080b,
        RsaPssKey(&webpki::ring::RSA_PSS_2048_8192_SHA512_LEGACY_KEY),
    ),
];

/// Those of *ring* come first, because they are faster.
pub static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let built_in = default_provider().signature_verification_algorithms;
    let (mut all, mut mapping) = (built_in.all.to_vec(), built_in.mapping.to_vec());
    let mut add = |scheme: SignatureScheme, algorithm: Algorithm| {
        all.push(algorithm);
        match mapping.iter_mut().find(|entry| entry.0 == scheme) {
            Some(entry) => entry.1 = [entry.1, &[algorithm]].concat().leak(),
            None => mapping.push((scheme, &*vec![algorithm].leak())),
        }
    };
    add(SignatureScheme::ECDSA_NISTP256_SHA256, &P521_SHA256);
    add(SignatureScheme::ECDSA_NISTP384_SHA384, &P521_SHA384);
    for algorithm in &ECDSA_WITH_SHA512 {
        add(SignatureScheme::ECDSA_NISTP521_SHA512, algorithm);
    }
    for (scheme, algorithm) in &RSA_PSS {
        add(SignatureScheme::from(*scheme), algorithm);
    }
    WebPkiSupportedAlgorithms {
        all: all.leak(),
        mapping: mapping.leak(),
    }
});

/// `None` if the key's type or size is not supported.
pub(super) fn signing_key(key: &PrivateKeyDer<'_>) -> Option<Arc<dyn SigningKey>> {
    let load =
        |key: PrivateKeyDer<'static>| default_provider().key_provider.load_private_key(key).ok();
    if let Some(loaded) = load(key.clone_key()) {
        return Some(loaded);
    }
    // Java omits the optional public point, which ring requires. Encoding the key again adds it.
    let der = key.secret_der();
    let complete = if let Ok(key) = p256::SecretKey::from_der(der) {
        key.to_pkcs8_der().ok()?
    } else if let Ok(key) = p384::SecretKey::from_der(der) {
        key.to_pkcs8_der().ok()?
    } else {
        return Some(Arc::new(P521Key(
            p521::SecretKey::from_der(der).ok()?.into(),
        )));
    };
    load(PrivateKeyDer::Pkcs8(complete.as_bytes().to_vec().into()))
}

#[derive(Debug)]
enum Curve {
    P256,
    P384,
    P521,
}

#[derive(Debug)]
struct Ecdsa(Curve, AlgorithmIdentifier, &'static digest::Algorithm);

impl SignatureVerificationAlgorithm for Ecdsa {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let hash = digest::digest(self.2, message);
        macro_rules! verify {
            ($curve:ident) => {
                $curve::ecdsa::VerifyingKey::from_sec1_bytes(key).and_then(|key| {
                    let signature = $curve::ecdsa::Signature::from_der(signature)?;
                    key.verify_prehash(hash.as_ref(), &signature)
                })
            };
        }
        let verified = match self.0 {
            Curve::P256 => verify!(p256),
            Curve::P384 => verify!(p384),
            Curve::P521 => verify!(p521),
        };
        verified.map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        match self.0 {
            Curve::P256 => ECDSA_P256,
            Curve::P384 => ECDSA_P384,
            Curve::P521 => ECDSA_P521,
        }
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.1
    }
}

/// An RSA-PSS algorithm, for a key that is marked as usable only with PSS.
#[derive(Debug)]
struct RsaPssKey(&'static Algorithm);

impl SignatureVerificationAlgorithm for RsaPssKey {
    fn verify_signature(
        &self,
        key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        self.0.verify_signature(key, message, signature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        RSA_PSS_KEY
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.0.signature_alg_id()
    }
}

#[derive(Clone, Debug)]
struct P521Key(p521::ecdsa::SigningKey);

impl SigningKey for P521Key {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        let is_offered = offered.contains(&self.scheme());
        is_offered.then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        let point = self.0.verifying_key().to_sec1_point(false);
        Some(public_key_to_spki(&ECDSA_P521, point.as_bytes()))
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for P521Key {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Error> {
        let signature: Result<p521::ecdsa::Signature, _> = self.0.try_sign(message);
        let signature = signature.map_err(|error| Error::General(error.to_string()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SignatureScheme::ECDSA_NISTP521_SHA512
    }
}
