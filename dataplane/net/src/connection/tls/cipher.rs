//! Encrypts and decrypts the records of one direction in place, with keys from rustls.
//!
//! ```text
//! TLS 1.3 (RFC 8446, 5.2)        header | content, type, zeros | tag
//! TLS 1.2, AES-GCM (RFC 5288)    header | explicit nonce | content | tag
//! TLS 1.2, ChaCha20 (RFC 7905)   header | content | tag
//! ```

use ring_crypto::aead::{self, Aad, LessSafeKey, NONCE_LEN, UnboundKey};
use rustls::crypto::cipher::{Iv, Nonce, make_tls12_aad, make_tls13_aad};
use rustls::{ConnectionTrafficSecrets, ContentType, Error, ProtocolVersion, SupportedCipherSuite};

use super::position::HEADER_BYTES;

/// The plaintext of a full record (RFC 8446, section 5.1).
pub(super) const RECORD_BYTES: usize = 16 * 1024;
/// Without the header.
pub(super) const CIPHERTEXT_BYTES_MAX: usize = RECORD_BYTES + 256;
const TAG_BYTES: usize = 16;
const EXPLICIT_NONCE_BYTES: usize = 8;
/// In the record headers of both versions.
const VERSION: ProtocolVersion = ProtocolVersion::TLSv1_2;

pub(super) struct Cipher {
    key: LessSafeKey,
    iv: Iv,
    sequence: u64,
    /// A sender must change its key or stop after this many records.
    pub(super) records_max: u64,
    pub(super) is_tls13: bool,
    explicit_nonce_bytes: usize,
}

/// An authenticated record.
pub(super) struct Opened {
    pub(super) kind: ContentType,
    /// The length of its content.
    pub(super) bytes: usize,
}

impl Cipher {
    pub(super) fn new(
        suite: SupportedCipherSuite,
        (sequence, secrets): (u64, ConnectionTrafficSecrets),
    ) -> Result<Self, Error> {
        let unsupported = || Error::General("the cipher suite is not supported".into());
        let (algorithm, key, iv) = match secrets {
            ConnectionTrafficSecrets::Aes128Gcm { key, iv } => (&aead::AES_128_GCM, key, iv),
            ConnectionTrafficSecrets::Aes256Gcm { key, iv } => (&aead::AES_256_GCM, key, iv),
            ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => {
                (&aead::CHACHA20_POLY1305, key, iv)
            }
            _ => return Err(unsupported()),
        };
        let common = match suite {
            SupportedCipherSuite::Tls12(suite) => &suite.common,
            SupportedCipherSuite::Tls13(suite) => &suite.common,
        };
        let is_tls13 = suite.tls13().is_some();
        let has_explicit_nonce = !is_tls13 && *algorithm != aead::CHACHA20_POLY1305;
        let key = UnboundKey::new(algorithm, key.as_ref()).map_err(|_| unsupported())?;
        Ok(Cipher {
            key: LessSafeKey::new(key),
            iv,
            sequence,
            // The last record is for the key update or the alert.
            records_max: common.confidentiality_limit.saturating_sub(1),
            is_tls13,
            explicit_nonce_bytes: EXPLICIT_NONCE_BYTES * usize::from(has_explicit_nonce),
        })
    }

    pub(super) fn is_exhausted(&self) -> bool {
        self.sequence >= self.records_max
    }

    /// No number is used twice, and so no nonce.
    fn next_sequence(&mut self) -> Option<u64> {
        let next = self.sequence.checked_add(1)?;
        Some(std::mem::replace(&mut self.sequence, next))
    }

    /// Appends one record to `output`. `write` appends its content.
    pub(super) fn seal(
        &mut self,
        kind: ContentType,
        output: &mut Vec<u8>,
        write: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), Error> {
        let sequence = self.next_sequence().ok_or(Error::EncryptError)?;
        let nonce = Nonce::new(&self.iv, sequence).0;
        let start = output.len();
        output.extend_from_slice(&[0; HEADER_BYTES]);
        output.extend_from_slice(&nonce[NONCE_LEN - self.explicit_nonce_bytes..]);
        let content_start = output.len();
        write(output);
        let content_bytes = output.len() - content_start;
        assert!(content_bytes <= RECORD_BYTES);
        output.extend(self.is_tls13.then_some(u8::from(kind)));
        let mut header = make_tls13_aad(output.len() + TAG_BYTES - start - HEADER_BYTES);
        let aad: &[u8] = if self.is_tls13 {
            &header
        } else {
            header[0] = kind.into();
            &make_tls12_aad(sequence, kind, VERSION, content_bytes)
        };
        let nonce = aead::Nonce::assume_unique_for_key(nonce);
        let content = &mut output[content_start..];
        let Ok(tag) = self
            .key
            .seal_in_place_separate_tag(nonce, Aad::from(aad), content)
        else {
            output.truncate(start);
            return Err(Error::EncryptError);
        };
        output.extend_from_slice(tag.as_ref());
        output[start..][..HEADER_BYTES].copy_from_slice(&header);
        Ok(())
    }

    /// Decrypts the whole record at `memory[record_start..]` to the front of `memory`.
    pub(super) fn open(&mut self, memory: &mut [u8], record_start: usize) -> Result<Opened, Error> {
        let body_start = record_start + HEADER_BYTES + self.explicit_nonce_bytes;
        let bytes = memory.len().checked_sub(body_start + TAG_BYTES);
        let bytes = bytes.ok_or(Error::DecryptError)?;
        if bytes > RECORD_BYTES + usize::from(self.is_tls13) {
            return Err(Error::PeerSentOversizedRecord);
        }
        let sequence = self.next_sequence().ok_or(Error::DecryptError)?;
        let head = &memory[record_start..body_start];
        let mut nonce = Nonce::new(&self.iv, sequence).0;
        nonce[NONCE_LEN - self.explicit_nonce_bytes..].copy_from_slice(&head[HEADER_BYTES..]);
        let kind = ContentType::from(head[0]);
        let version = u16::from_be_bytes([head[1], head[2]]).into();
        let aad: &[u8] = match self.is_tls13 {
            true if kind != ContentType::ApplicationData => return Err(Error::DecryptError),
            true => &[head[0], head[1], head[2], head[3], head[4]],
            false => &make_tls12_aad(sequence, kind, version, bytes),
        };
        let nonce = aead::Nonce::assume_unique_for_key(nonce);
        let plaintext = (self.key).open_within(nonce, Aad::from(aad), memory, body_start..);
        let plaintext = plaintext.map_err(|_| Error::DecryptError)?;
        if !self.is_tls13 {
            return Ok(Opened { kind, bytes });
        }
        let last = plaintext.iter().rposition(|byte| *byte != 0);
        let last = last.ok_or(rustls::PeerMisbehaved::IllegalTlsInnerPlaintext)?;
        Ok(Opened {
            kind: plaintext[last].into(),
            bytes: last,
        })
    }
}
