//! Decrypts PKCS12 stores (RFC 7292) and encrypted PKCS#8 keys with `p12-keystore`, which limits the cost of key derivation.

use p12_keystore::error::Error;
use p12_keystore::{CertificateBag, Pkcs12Archive};
use pkcs8::der::{self, Encode, Length};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};

/// Whether the bytes are a sequence that starts with version 3, in any encoding of its length.
pub(super) fn is_pkcs12(bytes: &[u8]) -> bool {
    matches!(
        bytes,
        [0x30, 0..=0x80, 2, 1, 3, ..]
            | [0x30, 0x81, _, 2, 1, 3, ..]
            | [0x30, 0x82, _, _, 2, 1, 3, ..]
            | [0x30, 0x83, _, _, _, 2, 1, 3, ..]
    )
}

pub(super) fn first_key(archive: &Pkcs12Archive) -> Option<PrivateKeyDer<'static>> {
    let der = archive.keys.first()?.key.as_der();
    Some(PrivateKeyDer::Pkcs8(der.to_vec().into()))
}

/// The certificate of the first key, and its issuers.
pub(super) fn chain(archive: &Pkcs12Archive) -> Vec<CertificateDer<'static>> {
    let id = archive
        .keys
        .first()
        .and_then(|key| key.local_key_id.as_ref());
    let mut rest: Vec<&CertificateBag> = archive.certs.iter().collect();
    let mut next = id.and_then(|id| {
        rest.iter()
            .position(|it| it.local_key_id.as_ref() == Some(&id.0))
    });
    if next.is_none() {
        return rest.into_iter().map(certificate).collect();
    }
    let mut chain = Vec::new();
    while let Some(index) = next {
        let bag = rest.remove(index);
        chain.push(certificate(bag));
        rest.retain(|it| it.cert.subject() != bag.cert.subject());
        next = rest
            .iter()
            .position(|it| it.cert.subject() == bag.cert.issuer());
    }
    chain
}

/// As in Java, the CAs that only complete the chain of a key are not trusted.
pub(super) fn trusted(archive: &Pkcs12Archive) -> Vec<CertificateDer<'static>> {
    let bags = archive.certs.iter();
    let bags = bags.filter(|it| archive.keys.is_empty() || it.trusted || it.local_key_id.is_some());
    bags.map(certificate).collect()
}

/// Keys for Kafka often use PBE-SHA1-3DES, a PKCS12 cipher that the `pkcs8` crate lacks. So the key is read as a store with one entry.
pub(super) fn decrypt_key(
    encrypted: &[u8],
    password: &str,
) -> Result<PrivateKeyDer<'static>, Error> {
    const SEQUENCE: u8 = 0x30;
    const EXPLICIT: u8 = 0xa0;
    const OCTET_STRING: u8 = 4;
    const VERSION: &[u8] = &[2, 1, 3];
    const DATA_OID: &[u8] = b"\x06\x09\x2a\x86\x48\x86\xf7\x0d\x01\x07\x01";
    const SHROUDED_KEY_OID: &[u8] = b"\x06\x0b\x2a\x86\x48\x86\xf7\x0d\x01\x0c\x0a\x01\x02";
    let typed =
        |oid: &[u8], value: &[u8]| encode(SEQUENCE, &[oid, &encode(EXPLICIT, value)?].concat());
    let content_info =
        |item: &[u8]| typed(DATA_OID, &encode(OCTET_STRING, &encode(SEQUENCE, item)?)?);
    let safe_contents = content_info(&typed(SHROUDED_KEY_OID, encrypted)?)?;
    let store = encode(
        SEQUENCE,
        &[VERSION, &content_info(&safe_contents)?].concat(),
    )?;
    first_key(&Pkcs12Archive::from_pkcs12(&store, password)?).ok_or(Error::InvalidPrivateKey)
}

fn encode(tag: u8, content: &[u8]) -> der::Result<Vec<u8>> {
    let length = Length::try_from(content.len())?.to_der()?;
    Ok([&[tag][..], &length, content].concat())
}

fn certificate(bag: &CertificateBag) -> CertificateDer<'static> {
    bag.cert.as_der().to_vec().into()
}
