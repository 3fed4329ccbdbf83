//! Zero-copy sends in a simulation: a send returns first, and its memory stays pinned and charged until a later notification.
//!
//! The network says when a send is acknowledged, and a test may withhold the notifications beyond that. Each notification checks that
//! the memory still holds the bytes that were sent. The ring's fallbacks and its limit on pinned buffers are not modelled.

use dataplane_base::io::{Charge, Gather, GatherPart, Slice};
use ring::SendShape;

use super::network::End;

#[derive(Default)]
pub(super) struct Notifications {
    /// Oldest first.
    pending: Vec<PinnedSend>,
    pub(super) are_withheld: bool,
}

struct PinnedSend {
    end: End,
    /// The position in the stream behind its last byte.
    position: u64,
    /// Each with what it held when it was sent.
    slices: Vec<(Slice, Vec<u8>)>,
    charges: Vec<Charge>,
}

impl Notifications {
    pub(super) fn pending(&self) -> usize {
        self.pending.len()
    }

    /// Pins the slices of a message that was just sent, if the ring would have.
    pub(super) fn pin(&mut self, end: End, position: u64, message: &Gather) {
        let slices = message.parts.iter().filter_map(|part| match part {
            GatherPart::Inline(_) => None,
            GatherPart::Shared(slice) => Some(slice),
        });
        let shared_bytes: usize = slices.clone().map(|slice| slice.len()).sum();
        let shape = SendShape {
            inline_bytes: message.bytes() - shared_bytes,
            shared_bytes,
            slices: slices.clone().count(),
        };
        if shape.suits_zero_copy() {
            self.pending.push(PinnedSend {
                end,
                position,
                slices: slices.map(|it| (it.clone(), it.to_vec())).collect(),
                charges: Vec::new(),
            });
        }
    }

    /// Keeps the charges until the newest pinned send of `end` is released, or drops them if there is none.
    pub(super) fn hold(&mut self, end: End, charges: &mut Vec<Charge>) {
        match self.pending.iter_mut().rfind(|send| send.end == end) {
            Some(send) => send.charges.append(charges),
            None => charges.clear(),
        }
    }

    /// Releases the sends that end at or before the position that `acknowledged` gives for their end.
    pub(super) fn deliver(&mut self, acknowledged: impl Fn(End) -> u64) {
        if self.are_withheld {
            return;
        }
        let is_due = |send: &mut PinnedSend| send.position <= acknowledged(send.end);
        for send in self.pending.extract_if(.., is_due) {
            let is_intact = send.slices.iter().all(|(now, sent)| now[..] == sent[..]);
            assert!(is_intact, "a buffer was reused before its notification");
        }
    }
}

pub(super) fn flatten(message: &Gather) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(message.bytes());
    for part in &message.parts {
        match part {
            GatherPart::Inline(range) => bytes.extend_from_slice(&message.inline[range.clone()]),
            GatherPart::Shared(slice) => bytes.extend_from_slice(slice),
        }
    }
    bytes
}
