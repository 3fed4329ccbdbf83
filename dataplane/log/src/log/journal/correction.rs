//! Corrects one flipped bit from a CRC-32C.
//!
//! The difference between the stored and the computed CRC depends only on the position of the flipped bit. CRC-32C has a Hamming distance
//! of at least 4 at these lengths, so two flipped bits never look like one. Wider damage does with a probability of bits / 2^32.

use crate::log::journal::checksum::times_x;

/// Makes `covered` match its little-endian CRC, which starts from `seed`. Returns false if that takes more than one bit.
pub(super) fn correct(seed: u32, covered: &mut [u8], crc: &mut [u8; 4]) -> bool {
    let computed = crc32c::crc32c_append(seed, covered);
    let syndrome = computed ^ u32::from_le_bytes(*crc);
    if syndrome.count_ones() <= 1 {
        *crc = computed.to_le_bytes();
        return true;
    }
    let mut effect = 1_u32;
    for bit in (0..covered.len() * 8).rev() {
        effect = times_x(effect);
        if effect == syndrome {
            covered[bit / 8] ^= 1 << (bit % 8);
            return true;
        }
    }
    false
}

/// A corrected copy of a frame that ends in its CRC.
pub(super) fn corrected_frame(frame: &[u8]) -> Option<Vec<u8>> {
    let mut frame = frame.to_vec();
    let (covered, crc) = frame.split_last_chunk_mut()?;
    correct(0, covered, crc).then_some(frame)
}

/// A stored length, and the lengths that differ from it in one bit.
pub(super) fn lengths_near(stored: u32) -> impl Iterator<Item = u32> {
    std::iter::once(stored).chain((0..u32::BITS).map(move |bit| stored ^ (1 << bit)))
}
