//! The record layer of an established TLS session. It does no I/O, and may move between threads.
//!
//! rustls negotiates the session and derives all keys. Its own record layer is not used after the
//! handshake, because that copies each record once more when sending, and twice more when receiving.

use rustls::client::ClientConnectionData;
use rustls::kernel::KernelConnection;
use rustls::server::ServerConnectionData;
use rustls::{
    AlertDescription, ContentType, Error, ExtractedSecrets, InvalidMessage, PeerMisbehaved,
    SupportedCipherSuite,
};

use super::cipher::{CIPHERTEXT_BYTES_MAX, Cipher, Opened, RECORD_BYTES};
use super::position::{HEADER_BYTES, Position};
use crate::io::{Gather, GatherPart};

/// Records in a row that carry no application data.
const CONTROL_RECORDS_MAX: u32 = 64;
const HANDSHAKE_BYTES_MAX: usize = 64 * 1024;
/// A session that waits keeps buffers of up to this size.
const IDLE_BYTES_MAX: usize = 2 * 1024;

const NEW_SESSION_TICKET: u8 = 4;
const KEY_UPDATE: u8 = 24;
const WARNING: u8 = 1;
const FATAL: u8 = 2;

pub(super) enum KeySchedule {
    Client(KernelConnection<ClientConnectionData>),
    Server(KernelConnection<ServerConnectionData>),
}

pub(in crate::connection) struct Records {
    keys: KeySchedule,
    pub(super) receiving: Cipher,
    pub(super) sending: Cipher,
    pub(super) position: Position,
    /// The start of a record.
    partial: Vec<u8>,
    /// Decrypted bytes, of which those from `read_to` on are unread.
    plaintext: Vec<u8>,
    read_to: usize,
    /// The start of a handshake message.
    handshake: Vec<u8>,
    control_records: u32,
    owes_key_update: bool,
    has_peer_closed: bool,
    failure: Option<Error>,
}

/// A read in progress.
pub(super) struct Reading<S> {
    pub(super) missing: usize,
    pub(super) sink: S,
    pub(super) has_ended: bool,
}

/// The lengths of a record, and of the application data that it had.
pub(super) struct Decrypted {
    pub(super) bytes: usize,
    pub(super) content_bytes: usize,
}

/// The part of a message that is not encrypted yet.
pub(super) struct Plaintext<'a> {
    message: &'a Gather,
    next_part: usize,
    rest_of_part: &'a [u8],
}

impl KeySchedule {
    fn suite(&self) -> SupportedCipherSuite {
        match self {
            Self::Client(keys) => keys.negotiated_cipher_suite(),
            Self::Server(keys) => keys.negotiated_cipher_suite(),
        }
    }
}

impl Records {
    pub(super) fn new(keys: KeySchedule, secrets: ExtractedSecrets) -> Result<Box<Self>, Error> {
        Ok(Box::new(Records {
            receiving: Cipher::new(keys.suite(), secrets.rx)?,
            sending: Cipher::new(keys.suite(), secrets.tx)?,
            keys,
            position: Position::default(),
            partial: Vec::new(),
            plaintext: Vec::new(),
            read_to: 0,
            handshake: Vec::new(),
            control_records: 0,
            owes_key_update: false,
            has_peer_closed: false,
            failure: None,
        }))
    }

    /// Serves the read from what was decrypted earlier.
    pub(super) fn read(&mut self, reading: &mut Reading<impl FnMut(&[u8])>) {
        let rest = reading.take(&self.plaintext[self.read_to..]).len();
        self.read_to = self.plaintext.len() - rest;
        if rest == 0 {
            self.plaintext.clear();
            self.read_to = 0;
            reading.has_ended |= self.has_peer_closed;
        }
    }

    /// Fails if an earlier record was rejected.
    pub(super) fn check(&self) -> Result<(), Error> {
        self.failure.clone().map_or(Ok(()), Err)
    }

    /// Copies bytes from the front of `input`, up to the end of a header or record. Returns how many.
    pub(super) fn decrypt(&mut self, input: &[u8]) -> Result<usize, Error> {
        let missing = self.position.rest_of_record();
        if missing > CIPHERTEXT_BYTES_MAX {
            return Err(self.failure.insert(Error::PeerSentOversizedRecord).clone());
        }
        let taken = &input[..missing.min(input.len())];
        self.partial.reserve_exact(missing);
        self.partial.extend_from_slice(taken);
        self.position.advance(taken);
        if self.position.is_between_records() && !taken.is_empty() {
            let mut record = std::mem::take(&mut self.partial);
            let content_bytes = self.open(&mut record, 0)?;
            if self.plaintext.is_empty() {
                record.truncate(content_bytes);
                std::mem::swap(&mut self.plaintext, &mut record);
            } else {
                self.plaintext.extend_from_slice(&record[..content_bytes]);
            }
            record.clear();
            self.partial = record;
        }
        Ok(taken.len())
    }

    /// As [`Records::decrypt`], but a whole record goes straight from `input` to the read.
    pub(super) fn decrypt_in_place(
        &mut self,
        input: &mut [u8],
        reading: &mut Reading<impl FnMut(&[u8])>,
    ) -> Result<usize, Error> {
        if self.is_drained()
            && let Some(record) = self.decrypt_to_front(input, 0)?
        {
            self.plaintext
                .extend_from_slice(reading.take(&input[..record.content_bytes]));
            return Ok(record.bytes);
        }
        self.decrypt(input)
    }

    /// Whether it holds neither a part of a record nor unread plaintext.
    pub(super) fn is_drained(&self) -> bool {
        self.position.is_between_records() && self.plaintext.is_empty()
    }

    pub(super) fn has_peer_closed(&self) -> bool {
        self.has_peer_closed
    }

    /// If a whole record begins at `memory[start]`, puts its application data at `memory[0]`.
    pub(super) fn decrypt_to_front(
        &mut self,
        memory: &mut [u8],
        start: usize,
    ) -> Result<Option<Decrypted>, Error> {
        debug_assert!(self.is_drained());
        let [_, _, _, high, low, ..] = memory[start..] else {
            return Ok(None);
        };
        let bytes = HEADER_BYTES + usize::from(u16::from_be_bytes([high, low]));
        let Some(memory) = memory.get_mut(..start + bytes) else {
            return Ok(None);
        };
        self.position.records += 1;
        let content_bytes = self.open(memory, start)?;
        Ok(Some(Decrypted {
            bytes,
            content_bytes,
        }))
    }

    /// As [`Cipher::open`], but counts only application data. After an error every record fails.
    fn open(&mut self, memory: &mut [u8], record_start: usize) -> Result<usize, Error> {
        self.check()?;
        if self.has_peer_closed {
            return Ok(0);
        }
        let opened = self.receiving.open(memory, record_start);
        let bytes = opened.and_then(|opened| self.process(opened, memory));
        bytes.inspect_err(|error| self.failure = Some(error.clone()))
    }

    fn process(&mut self, opened: Opened, memory: &[u8]) -> Result<usize, Error> {
        let content = &memory[..opened.bytes];
        match opened.kind {
            ContentType::Handshake if !self.receiving.is_tls13 => return Err(renegotiation()),
            ContentType::Handshake if !content.is_empty() => self.process_handshake(content)?,
            _ if !self.handshake.is_empty() => {
                return Err(PeerMisbehaved::MessageInterleavedWithHandshakeMessage.into());
            }
            ContentType::ApplicationData if content.is_empty() => {}
            ContentType::ApplicationData => {
                self.control_records = 0;
                return Ok(opened.bytes);
            }
            ContentType::Alert => self.process_alert(content)?,
            _ => return Err(InvalidMessage::InvalidContentType.into()),
        }
        self.control_records += 1;
        match self.control_records <= CONTROL_RECORDS_MAX {
            true => Ok(0),
            false => Err(PeerMisbehaved::TooManyEmptyFragments.into()),
        }
    }

    fn process_alert(&mut self, content: &[u8]) -> Result<(), Error> {
        let [level, description] = *content else {
            return Err(InvalidMessage::UnexpectedMessage("alert").into());
        };
        match AlertDescription::from(description) {
            AlertDescription::CloseNotify => self.has_peer_closed = true,
            // Java sends this before `close_notify`.
            AlertDescription::UserCanceled if level == WARNING => {}
            _ if level == WARNING && !self.receiving.is_tls13 => {}
            alert => return Err(Error::AlertReceived(alert)),
        }
        Ok(())
    }

    fn process_handshake(&mut self, content: &[u8]) -> Result<(), Error> {
        let mut messages = std::mem::take(&mut self.handshake);
        messages.extend_from_slice(content);
        let is_client = matches!(self.keys, KeySchedule::Client(_));
        let mut rest = &messages[..];
        while let [kind, high, middle, low, ref body @ ..] = *rest {
            let bytes = u32::from_be_bytes([0, high, middle, low]) as usize;
            match kind {
                KEY_UPDATE if bytes == 1 => {}
                // Sessions are never resumed.
                NEW_SESSION_TICKET if is_client && bytes <= HANDSHAKE_BYTES_MAX => {}
                _ => return Err(InvalidMessage::UnexpectedMessage("handshake").into()),
            }
            if body.len() < bytes {
                break;
            }
            if kind == KEY_UPDATE {
                self.update_receiving_key(body)?;
            }
            rest = &body[bytes..];
        }
        self.handshake = rest.to_vec();
        Ok(())
    }

    /// `body` reaches to the end of the record, where a key update must end.
    fn update_receiving_key(&mut self, body: &[u8]) -> Result<(), Error> {
        let [is_requested @ (0 | 1)] = *body else {
            return Err(InvalidMessage::InvalidKeyUpdate.into());
        };
        self.owes_key_update |= is_requested == 1;
        let secrets = match &mut self.keys {
            KeySchedule::Client(keys) => keys.update_rx_secret()?,
            KeySchedule::Server(keys) => keys.update_rx_secret()?,
        };
        self.receiving = Cipher::new(self.keys.suite(), secrets)?;
        Ok(())
    }

    /// Frees the large buffers that hold nothing.
    pub(super) fn shrink(&mut self) {
        for buffer in [&mut self.partial, &mut self.plaintext] {
            if buffer.is_empty() && buffer.capacity() > IDLE_BYTES_MAX {
                *buffer = Vec::new();
            }
        }
    }

    /// Appends the next `bytes` bytes of `plaintext` to `output`, in records that are full even where
    /// they span parts.
    pub(super) fn encrypt(
        &mut self,
        plaintext: &mut Plaintext<'_>,
        mut bytes: usize,
        output: &mut Vec<u8>,
    ) -> Result<(), Error> {
        while bytes > 0 {
            if self.owes_key_update || self.sending.is_exhausted() {
                self.update_sending_key(output)?;
            }
            let record_bytes = bytes.min(RECORD_BYTES);
            let write = |output: &mut Vec<u8>| plaintext.copy(record_bytes, output);
            self.sending
                .seal(ContentType::ApplicationData, output, write)?;
            bytes -= record_bytes;
        }
        Ok(())
    }

    fn update_sending_key(&mut self, output: &mut Vec<u8>) -> Result<(), Error> {
        if !self.sending.is_tls13 {
            return Err(Error::General(
                "the TLS session has used up its keys".into(),
            ));
        }
        // Like rustls, it also asks the peer to change its key when its own is used up.
        let is_request = !std::mem::take(&mut self.owes_key_update);
        let write = |output: &mut Vec<u8>| output.extend([KEY_UPDATE, 0, 0, 1, is_request.into()]);
        self.sending.seal(ContentType::Handshake, output, write)?;
        let secrets = match &mut self.keys {
            KeySchedule::Client(keys) => keys.update_tx_secret()?,
            KeySchedule::Server(keys) => keys.update_tx_secret()?,
        };
        self.sending = Cipher::new(self.keys.suite(), secrets)?;
        Ok(())
    }

    /// The last record: `close_notify`, or the alert for the error that ended the session.
    pub(super) fn close(mut self) -> Result<Vec<u8>, Error> {
        let alert: [u8; 2] = match self.failure {
            None | Some(Error::AlertReceived(_)) => [WARNING, AlertDescription::CloseNotify.into()],
            Some(Error::DecryptError) => [FATAL, AlertDescription::BadRecordMac.into()],
            Some(Error::PeerSentOversizedRecord) => {
                [FATAL, AlertDescription::RecordOverflow.into()]
            }
            Some(ref error) if *error == renegotiation() => {
                [WARNING, AlertDescription::NoRenegotiation.into()]
            }
            Some(_) => [FATAL, AlertDescription::UnexpectedMessage.into()],
        };
        let mut record = Vec::new();
        (self.sending).seal(ContentType::Alert, &mut record, |it| it.extend(alert))?;
        Ok(record)
    }
}

fn renegotiation() -> Error {
    Error::General("TLS renegotiation is not supported".into())
}

impl<S: FnMut(&[u8])> Reading<S> {
    pub(super) fn wants_more(&self) -> bool {
        self.missing > 0 && !self.has_ended
    }

    /// Returns what is left of `bytes`.
    fn take<'a>(&mut self, bytes: &'a [u8]) -> &'a [u8] {
        let (taken, rest) = bytes.split_at(bytes.len().min(self.missing));
        if !taken.is_empty() {
            (self.sink)(taken);
            self.missing -= taken.len();
        }
        rest
    }
}

impl<'a> Plaintext<'a> {
    pub(super) fn of(message: &'a Gather) -> Self {
        Plaintext {
            message,
            next_part: 0,
            rest_of_part: &[],
        }
    }

    /// The message must have that many bytes left.
    fn copy(&mut self, mut bytes: usize, output: &mut Vec<u8>) {
        let message = self.message;
        while bytes > 0 {
            while self.rest_of_part.is_empty() {
                self.rest_of_part = match &message.parts[self.next_part] {
                    GatherPart::Inline(range) => &message.inline[range.clone()],
                    GatherPart::Shared(slice) => &slice[..],
                };
                self.next_part += 1;
            }
            let (piece, rest) = (self.rest_of_part).split_at(bytes.min(self.rest_of_part.len()));
            output.extend_from_slice(piece);
            self.rest_of_part = rest;
            bytes -= piece.len();
        }
    }
}
