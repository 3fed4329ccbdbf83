//! An outgoing message: bytes encoded by the sender and shared slices, in order, with what the kernel needs to gather them.

use std::ops::Range;
use std::ptr;

use io_uring::{opcode, squeue, types};

use crate::memory::Slice;
use crate::zero_copy::{SHARED_BYTES_MIN, SendShape};

/// Pieces per system call; Linux's IOV_MAX.
const PIECES_PER_SEND_MAX: usize = 1024;

/// With MSG_WAITALL the kernel itself goes on after a short send, which saves a turn.
const SEND_FLAGS: i32 = libc::MSG_NOSIGNAL | libc::MSG_WAITALL;

/// `IORING_SEND_ZC_REPORT_USAGE`: the notification says whether the kernel copied anyway.
const REPORT_USAGE: u16 = 1 << 3;

/// Pieces of a message, built by the sender, then owned by the operation until the kernel has taken all of them.
pub struct Outgoing {
    inline: Vec<u8>,
    pieces: Vec<Piece>,
    /// The first piece that is not wholly sent, and how much of it is.
    at: usize,
    at_sent: usize,
    bytes_per_turn: Option<usize>,
    /// A further limit on the bytes of one operation.
    operation_bytes_max: usize,
    shared_bytes: usize,
    allows_zero_copy: bool,
    vectors: Vec<libc::iovec>,
    header: libc::msghdr,
}

enum Piece {
    Inline(Range<usize>),
    Shared(Slice),
}

impl Outgoing {
    /// Appends a range of the inline bytes.
    pub fn push_inline(&mut self, range: Range<usize>) {
        assert!(
            range.start <= range.end,
            "inline range starts after its end"
        );
        assert!(
            range.end <= self.inline.len(),
            "inline range is out of bounds"
        );
        if !range.is_empty() {
            self.pieces.push(Piece::Inline(range));
        }
    }

    /// Appends shared bytes, which stay alive until they are sent.
    pub fn push_shared(&mut self, slice: Slice) {
        if !slice.is_empty() {
            self.shared_bytes += slice.len();
            self.pieces.push(Piece::Shared(slice));
        }
    }

    /// Has it sent so many bytes at a time, as long work that gives way: the kernel copies all that a socket takes, megabytes, before it
    /// looks at the next submission.
    pub fn in_turns_of(&mut self, bytes: usize) {
        assert!(bytes > 0, "the send chunk size must not be zero");
        self.bytes_per_turn = Some(bytes);
    }

    /// Lets the ring send large shared pieces without a copy. It then keeps clones of them after the send has returned.
    pub fn allow_zero_copy(&mut self) {
        self.allows_zero_copy = true;
    }

    pub(crate) fn may_use_zero_copy(&self) -> bool {
        self.allows_zero_copy && self.shared_bytes >= SHARED_BYTES_MIN
    }

    pub(crate) fn limit_operations_to(&mut self, bytes: usize) {
        self.operation_bytes_max = bytes;
    }

    pub(crate) fn gives_way(&self) -> bool {
        self.bytes_per_turn.is_some()
    }

    pub(crate) fn new() -> Outgoing {
        let header = libc::msghdr {
            msg_name: ptr::null_mut(),
            msg_namelen: 0,
            msg_iov: ptr::null_mut(),
            msg_iovlen: 0,
            msg_control: ptr::null_mut(),
            msg_controllen: 0,
            msg_flags: 0,
        };
        Outgoing {
            inline: Vec::new(),
            pieces: Vec::new(),
            at: 0,
            at_sent: 0,
            bytes_per_turn: None,
            operation_bytes_max: usize::MAX,
            shared_bytes: 0,
            allows_zero_copy: false,
            vectors: Vec::new(),
            header,
        }
    }

    /// Starts over with these inline bytes and no pieces.
    pub(crate) fn start(&mut self, inline: Vec<u8>) {
        self.pieces.clear();
        self.inline = inline;
        self.at = 0;
        self.at_sent = 0;
        self.bytes_per_turn = None;
        self.operation_bytes_max = usize::MAX;
        self.shared_bytes = 0;
        self.allows_zero_copy = false;
    }

    /// Starts over, and keeps the capacity for inline bytes.
    pub(crate) fn clear(&mut self) {
        let mut inline = self.finish();
        inline.clear();
        self.start(inline);
    }

    /// Drops the shared pieces and gives the inline bytes back.
    pub(crate) fn finish(&mut self) -> Vec<u8> {
        self.pieces.clear();
        self.vectors.clear();
        std::mem::take(&mut self.inline)
    }

    pub(crate) fn is_sent(&self) -> bool {
        self.at == self.pieces.len()
    }

    /// Counts bytes that the kernel has taken.
    pub(crate) fn advance(&mut self, bytes: usize) {
        self.at_sent += bytes;
        while let Some(piece) = self.pieces.get(self.at) {
            let piece_bytes = self.bytes(piece).len();
            if self.at_sent < piece_bytes {
                return;
            }
            self.at_sent -= piece_bytes;
            self.at += 1;
        }
        assert!(
            self.at_sent == 0,
            "the kernel reported more bytes sent than were submitted"
        );
    }

    /// What the next operation would send, and at most how many buffers its slices lie in.
    pub(crate) fn next_shape(&self) -> (SendShape, usize) {
        let (mut shape, mut buffers, mut previous) = (SendShape::default(), 0, None);
        for (piece, range) in self.next_pieces() {
            match piece {
                Piece::Inline(_) => shape.inline_bytes += range.len(),
                Piece::Shared(slice) => {
                    shape.shared_bytes += range.len();
                    shape.slices += 1;
                    buffers += usize::from(slice.buffer_address() != previous);
                    previous = slice.buffer_address();
                }
            }
        }
        (shape, buffers)
    }

    /// Appends to `part` what the next operation would send. `part` then does not depend on `self`.
    pub(crate) fn clone_next_into(&self, part: &mut Outgoing) {
        for (piece, range) in self.next_pieces() {
            match piece {
                Piece::Inline(_) => {
                    let start = part.inline.len();
                    part.inline.extend_from_slice(&self.bytes(piece)[range]);
                    part.push_inline(start..part.inline.len());
                }
                Piece::Shared(slice) => part.push_shared(slice.slice(range)),
            }
        }
    }

    /// The submission for what is left. Its pointers lead into `self`, which must stay where it is until the completion.
    pub(crate) fn entry(&mut self, socket: types::Fd) -> squeue::Entry {
        self.fill_header();
        if let [only] = self.vectors[..]
            && let Ok(bytes) = u32::try_from(only.iov_len)
        {
            return opcode::Send::new(socket, only.iov_base.cast(), bytes)
                .flags(SEND_FLAGS)
                .build();
        }
        opcode::SendMsg::new(socket, &self.header)
            .flags(SEND_FLAGS as u32)
            .build()
    }

    /// As [`Outgoing::entry`], but `self` must neither move nor change until the notification.
    pub(crate) fn zero_copy_entry(&mut self, socket: types::Fd) -> squeue::Entry {
        self.fill_header();
        opcode::SendMsgZc::new(socket, &self.header)
            .ioprio(REPORT_USAGE)
            .flags(SEND_FLAGS as u32)
            .build()
    }

    /// The argument of `sendmsg` for what is left. Its pointers lead into `self`.
    pub(crate) fn header(&mut self) -> *const libc::msghdr {
        self.fill_header();
        &self.header
    }

    fn fill_header(&mut self) {
        let mut vectors = std::mem::take(&mut self.vectors);
        vectors.clear();
        for (piece, range) in self.next_pieces() {
            let bytes = &self.bytes(piece)[range];
            vectors.push(libc::iovec {
                iov_base: bytes.as_ptr().cast_mut().cast(),
                iov_len: bytes.len(),
            });
        }
        self.vectors = vectors;
        self.header.msg_iov = self.vectors.as_mut_ptr();
        self.header.msg_iovlen = self.vectors.len() as _;
    }

    /// The pieces of the next operation, each with the range of its bytes that is sent.
    fn next_pieces(&self) -> impl Iterator<Item = (&Piece, Range<usize>)> {
        let mut skip = self.at_sent;
        let turn_bytes = self.bytes_per_turn.unwrap_or(usize::MAX);
        let mut left = turn_bytes.min(self.operation_bytes_max);
        let pieces = self.pieces[self.at..].iter().take(PIECES_PER_SEND_MAX);
        pieces.map_while(move |piece| {
            let start = std::mem::take(&mut skip);
            let bytes = (self.bytes(piece).len() - start).min(left);
            left -= bytes;
            (bytes > 0).then_some((piece, start..start + bytes))
        })
    }

    fn bytes<'a>(&'a self, piece: &'a Piece) -> &'a [u8] {
        match piece {
            Piece::Inline(range) => &self.inline[range.clone()],
            Piece::Shared(slice) => slice,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::Buffer;

    #[test]
    fn a_short_send_goes_on_in_the_middle_of_a_piece() {
        let mut buffer = Buffer::allocate(10).unwrap();
        buffer.extend_from_slice(b"shared");
        let mut message = Outgoing::new();
        message.start(b"headtail".to_vec());
        message.push_inline(0..4);
        message.push_shared(buffer.slice(0..6));
        message.push_shared(Slice::default());
        message.push_inline(4..8);
        message.entry(types::Fd(-1));
        assert_eq!(message.vectors.len(), 3, "an empty piece is left out");
        message.advance(6);
        message.entry(types::Fd(-1));
        assert_eq!(
            message
                .vectors
                .iter()
                .map(|vector| vector.iov_len)
                .collect::<Vec<_>>(),
            [4, 4]
        );
        assert!(!message.is_sent());
        message.advance(4);
        message.advance(4);
        assert!(message.is_sent());
        assert_eq!(message.finish(), b"headtail");
    }

    #[test]
    fn a_message_of_very_many_pieces_goes_in_several_calls() {
        let mut message = Outgoing::new();
        message.start(vec![0; PIECES_PER_SEND_MAX + 5]);
        for place in 0..PIECES_PER_SEND_MAX + 5 {
            message.push_inline(place..place + 1);
        }
        message.entry(types::Fd(-1));
        assert_eq!(message.vectors.len(), PIECES_PER_SEND_MAX);
        message.advance(PIECES_PER_SEND_MAX);
        message.entry(types::Fd(-1));
        assert_eq!(message.vectors.len(), 5);
    }
}
