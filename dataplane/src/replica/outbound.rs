//! Collects the frames that a leader sends in one turn, and puts consecutive small ones into bundles.

use super::protocol::{self, BUNDLE_BYTES_MAX, ToFollower};
use crate::io::{Gather, GatherPart, Slice};

/// A frame with more bytes of records gains nothing from a bundle.
const BUNDLED_RECORD_BYTES_MAX: usize = BUNDLE_BYTES_MAX / 4;

pub(super) struct Outbound {
    message: Gather,
    /// The inline bytes before this position are in the message's parts.
    listed: usize,
    bundle: Option<OpenBundle>,
}

struct OpenBundle {
    /// Of its header in the inline bytes.
    start: usize,
    record_bytes: usize,
}

impl Outbound {
    /// Reuses the memory of an earlier message, and starts with the frames that are encoded in `first`.
    pub(super) fn new(mut message: Gather, first: &mut Vec<u8>) -> Outbound {
        message.clear();
        message.inline.append(first);
        Outbound {
            message,
            listed: 0,
            bundle: None,
        }
    }

    /// Adds a frame that has no records.
    pub(super) fn add(&mut self, frame: &ToFollower<'_>) {
        self.add_with_records(frame, [], 0);
    }

    /// Adds a frame whose records are `slices`, which have `bytes` bytes together.
    pub(super) fn add_with_records(
        &mut self,
        frame: &ToFollower<'_>,
        slices: impl IntoIterator<Item = Slice>,
        bytes: usize,
    ) {
        let is_bundled = frame.may_be_bundled() && bytes <= BUNDLED_RECORD_BYTES_MAX;
        if !is_bundled || self.bundle_bytes() + bytes > BUNDLE_BYTES_MAX {
            self.end_bundle();
        }
        if is_bundled {
            let inline = &mut self.message.inline;
            let bundle = self.bundle.get_or_insert_with(|| OpenBundle {
                start: protocol::begin_bundle(inline),
                record_bytes: 0,
            });
            bundle.record_bytes += bytes;
        }
        frame.write(&mut self.message.inline);
        if bytes > 0 {
            self.list_inline();
            let parts = slices.into_iter().map(GatherPart::Shared);
            self.message.parts.extend(parts);
        }
    }

    pub(super) fn finish(mut self) -> Gather {
        self.end_bundle();
        self.list_inline();
        self.message
    }

    fn bundle_bytes(&self) -> usize {
        let inline_bytes = self.message.inline.len();
        (self.bundle.as_ref()).map_or(0, |it| inline_bytes - it.start + it.record_bytes)
    }

    fn end_bundle(&mut self) {
        if let Some(bundle) = self.bundle.take() {
            protocol::end_bundle(&mut self.message.inline, bundle.start, bundle.record_bytes);
        }
    }

    fn list_inline(&mut self) {
        let unlisted = self.listed..self.message.inline.len();
        self.listed = unlisted.end;
        if !unlisted.is_empty() {
            self.message.parts.push(GatherPart::Inline(unlisted));
        }
    }
}

#[cfg(test)]
mod tests {
    use wire::{Reader, Records};

    use super::*;
    use crate::io::Buffer;
    use crate::log::Offset;
    use crate::replica::protocol::{Frames, ProtocolError, Slot};

    fn progress(slot: u32) -> ToFollower<'static> {
        ToFollower::Progress {
            slot: Slot(slot),
            high_watermark: Offset(7),
        }
    }

    fn append(outbound: &mut Outbound, slot: u32, bytes: usize) {
        let mut buffer = Buffer::allocate(bytes).unwrap();
        buffer.extend_from_slice(&vec![slot as u8; bytes]);
        let frame = ToFollower::Append {
            slot: Slot(slot),
            high_watermark: Offset(7),
            records: Records::external(bytes),
        };
        outbound.add_with_records(&frame, vec![buffer.slice(0..bytes)], bytes);
    }

    fn outbound() -> Outbound {
        Outbound::new(Gather::default(), &mut Vec::new())
    }

    fn encoded(outbound: Outbound) -> Vec<u8> {
        let message = outbound.finish();
        let parts = message.parts.iter().flat_map(|part| match part {
            GatherPart::Inline(range) => &message.inline[range.clone()],
            GatherPart::Shared(slice) => &slice[..],
        });
        parts.copied().collect()
    }

    /// For each frame on the stream, the slots of the frames in it.
    fn slots(mut stream: &[u8]) -> Result<Vec<Vec<u32>>, ProtocolError> {
        let mut all = Vec::new();
        while let Some((length, rest)) = stream.split_first_chunk() {
            let content;
            (content, stream) = rest.split_at(u32::from_be_bytes(*length) as usize);
            let slots = Frames::new(Reader::new(content)).map(|frame| {
                let frame = frame?;
                if let ToFollower::Append { slot, records, .. } = &frame {
                    assert!(records.to_vec().iter().all(|byte| *byte == slot.0 as u8));
                }
                Ok(frame.slot().0)
            });
            all.push(slots.collect::<Result<_, ProtocolError>>()?);
        }
        Ok(all)
    }

    #[test]
    fn small_frames_are_bundled_in_order() {
        let mut outbound = outbound();
        append(&mut outbound, 1, 100);
        outbound.add(&progress(2));
        append(&mut outbound, 3, 100);
        append(&mut outbound, 4, BUNDLED_RECORD_BYTES_MAX + 1);
        outbound.add(&progress(5));
        outbound.add(&ToFollower::Close { slot: Slot(6) });
        append(&mut outbound, 7, 1);
        let expected = vec![vec![1, 2, 3], vec![4], vec![5], vec![6], vec![7]];
        assert_eq!(slots(&encoded(outbound)), Ok(expected));
    }

    #[test]
    fn a_full_bundle_is_followed_by_another() {
        let mut outbound = outbound();
        (0..5).for_each(|slot| append(&mut outbound, slot, BUNDLED_RECORD_BYTES_MAX));
        assert_eq!(
            slots(&encoded(outbound)),
            Ok(vec![vec![0, 1, 2], vec![3, 4]])
        );
    }

    #[test]
    fn a_bundle_keeps_its_form_and_a_damaged_one_is_an_error() {
        let golden = b"\0\0\0\x25\x0b\
            \0\0\0\x0f\x03\0\0\0\x01\0\0\0\0\0\0\0\x07\x01\x01\
            \0\0\0\x0d\x04\0\0\0\x02\0\0\0\0\0\0\0\x07";
        let mut outbound = outbound();
        append(&mut outbound, 1, 2);
        outbound.add(&progress(2));
        assert_eq!(encoded(outbound), golden);
        // The lengths of the inner frames, and the kind of the second.
        for (position, value) in [
            (5, 0x80),
            (8, 0),
            (8, 12),
            (8, 99),
            (27, 12),
            (28, 11),
            (28, 2),
        ] {
            let mut damaged = *golden;
            damaged[position] = value;
            assert!(slots(&damaged).is_err(), "{position} {value}");
        }
    }
}
