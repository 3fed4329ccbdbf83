//! Computes the CRC-32C of an entry from the CRC that its batch already has, so that the records are not read a second time.
//!
//! A CRC is linear: appending `n` bytes multiplies the CRC so far by x^(8n) modulo the polynomial, and adds the CRC of those bytes.

use std::sync::LazyLock;

use wire::CRC_START;

use crate::log::limits::JOURNAL_ENTRY_BYTES_MAX;

/// Castagnoli's polynomial, reflected.
const POLYNOMIAL: u32 = 0x82f6_3b78;

/// Where a batch has its big-endian CRC.
const BATCH_CRC_AT: usize = CRC_START - 4;

/// Reading a shorter batch again is as fast as the multiplication.
const COMBINED_BYTES_MIN: usize = 384;

/// x^(8n) for each length `n`. The highest bit is x^0.
static POWERS: LazyLock<Vec<u32>> = LazyLock::new(|| {
    let next = |power: &u32| Some((0..u8::BITS).fold(*power, |power, _| times_x(power)));
    let powers = std::iter::successors(Some(1 << 31), next);
    powers.take(JOURNAL_ENTRY_BYTES_MAX).collect()
});

#[inline]
pub(super) fn times_x(value: u32) -> u32 {
    (value >> 1) ^ ((value & 1).wrapping_neg() & POLYNOMIAL)
}

/// Continues the CRC `seed` over `bytes`, which end in a batch of `batch_bytes`. The batch's own CRC must be valid.
#[inline]
pub(super) fn of_entry(seed: u32, bytes: &[u8], batch_bytes: usize) -> u32 {
    if !(COMBINED_BYTES_MIN..=JOURNAL_ENTRY_BYTES_MAX).contains(&batch_bytes) {
        return crc32c::crc32c_append(seed, bytes);
    }
    let (head, covered) = bytes.split_at(bytes.len() - batch_bytes + CRC_START);
    let stored = &head[head.len() - (CRC_START - BATCH_CRC_AT)..];
    let stored = u32::from_be_bytes(stored.try_into().expect("a CRC has four bytes"));
    debug_assert_eq!(stored, crc32c::crc32c(covered), "the batch was validated");
    multiply(crc32c::crc32c_append(seed, head), POWERS[covered.len()]) ^ stored
}

/// The product modulo the polynomial.
#[inline]
fn multiply(value: u32, factor: u32) -> u32 {
    // The low half has x^63 to x^32, which the CRC of four bytes reduces.
    let product = carryless_product(value, factor) << 1;
    !crc32c::crc32c_append(!0, &(product as u32).to_le_bytes()) ^ (product >> 32) as u32
}

/// Multiplies every fourth bit of each operand as integers. At most eight ones add up in one place, so no carry reaches the next.
#[inline]
fn carryless_product(left: u32, right: u32) -> u64 {
    const EVERY_FOURTH: u64 = 0x1111_1111_1111_1111;
    let part = |value: u32, first: u32| u64::from(value) & (EVERY_FOURTH << (first % 4));
    let bits_from = |first: u32| {
        let products = (0..4).map(|bit| part(left, bit) * part(right, 4 + first - bit));
        products.fold(0, |sum, product| sum ^ product) & (EVERY_FOURTH << first)
    };
    bits_from(0) | bits_from(1) | bits_from(2) | bits_from(3)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_product_is_that_of_a_multiplication_bit_by_bit() {
        let samples = [
            0,
            1,
            1 << 31,
            u32::MAX,
            0x1111_1111,
            0x8888_8888,
            0xdead_beef,
        ];
        for (value, factor) in samples
            .into_iter()
            .flat_map(|it| samples.map(|by| (it, by)))
        {
            let shifted = std::iter::successors(Some(value), |it| Some(times_x(*it)));
            let terms = (0..u32::BITS).rev().zip(shifted);
            let terms = terms.filter(|(bit, _)| factor >> bit & 1 == 1);
            let expected = terms.fold(0, |sum, (_, term)| sum ^ term);
            assert_eq!(multiply(value, factor), expected, "{value:x} {factor:x}");
        }
    }

    #[test]
    fn an_entry_has_the_crc_of_its_bytes_at_any_length() {
        let edges = [COMBINED_BYTES_MIN, JOURNAL_ENTRY_BYTES_MAX].map(|it| it - 2..it + 3);
        let lengths = (61..JOURNAL_ENTRY_BYTES_MAX).step_by(997);
        for length in lengths.chain(edges.into_iter().flatten()) {
            let mut batch: Vec<u8> = (0..length).map(|at| (at * length / 7) as u8).collect();
            let crc = crc32c::crc32c(&batch[CRC_START..]);
            batch[BATCH_CRC_AT..CRC_START].copy_from_slice(&crc.to_be_bytes());
            let (seed, entry) = (!(length as u32), [b"header and name", &batch[..]].concat());
            let expected = crc32c::crc32c_append(seed, &entry);
            assert_eq!(of_entry(seed, &entry, length), expected, "{length}");
        }
    }
}
