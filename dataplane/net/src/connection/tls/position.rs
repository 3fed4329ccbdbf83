//! Finds the boundaries of TLS records in a byte stream.

/// Content type, version and a 16-bit length.
pub(super) const HEADER_BYTES: usize = 5;

/// A position in a sequence of records.
#[derive(Clone, Copy, Default)]
pub(super) struct Position {
    /// Complete records before it.
    pub(super) records: u64,
    /// Bytes of the current record before it, and as much of the header as they include.
    offset: usize,
    header: [u8; HEADER_BYTES],
}

impl Position {
    pub(super) fn is_between_records(&self) -> bool {
        self.offset == 0
    }

    pub(super) fn advance(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (step, rest) = bytes.split_at(self.rest_of_record().min(bytes.len()));
            if self.offset < HEADER_BYTES {
                self.header[self.offset..][..step.len()].copy_from_slice(step);
            }
            self.offset += step.len();
            if self.rest_of_record() == 0 {
                (self.records, self.offset) = (self.records + 1, 0);
            }
            bytes = rest;
        }
    }

    /// Bytes that the peer is certain to send before `plaintext_bytes` more can be decrypted. A record is longer than its plaintext.
    pub(super) fn bytes_needed(&self, plaintext_bytes: usize) -> usize {
        (self.rest_of_record()).max(plaintext_bytes.saturating_sub(self.offset))
    }

    /// While the header is incomplete, only the rest of the header.
    pub(super) fn rest_of_record(&self) -> usize {
        if self.offset < HEADER_BYTES {
            return HEADER_BYTES - self.offset;
        }
        let length = u16::from_be_bytes([self.header[3], self.header[4]]);
        HEADER_BYTES + usize::from(length) - self.offset
    }
}
