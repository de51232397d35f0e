//! A fast hash of a machine's inputs and effects, for comparing two runs.
//!
//! The mixing step is a 128-bit multiplication folded to 64 bits, as in wyhash. It is not
//! cryptographic, which tests do not need. On every platform it reads integers as little-endian and
//! `usize` as 64 bits. (There is one exception: `core` hashes a *slice* of multi-byte integers in
//! its memory layout, so such a message hashes differently on a big-endian machine.)

use core::hash::Hasher;

const MULTIPLIER: u64 = 0x9fb2_1c65_1e98_df25;
const INCREMENT: u64 = 0xa076_1d64_78bd_642f;

/// A 64-bit hasher whose results are the same on every little-endian platform.
#[derive(Clone, Debug)]
pub struct TraceHasher(u64);

impl TraceHasher {
    /// Creates a hasher with the given seed.
    #[must_use]
    pub const fn new(seed: u64) -> TraceHasher {
        TraceHasher(seed ^ INCREMENT)
    }

    #[inline]
    fn mix(&mut self, low: u64, high: u64) {
        let product = u128::from(self.0 ^ low) * u128::from(high ^ MULTIPLIER);
        let folded = (product as u64) ^ ((product >> 64) as u64);
        self.0 = folded.wrapping_add(low.rotate_left(32)).wrapping_add(INCREMENT);
    }

    /// Mixes two 64-bit values into the hash.
    #[inline]
    pub fn words(&mut self, low: u64, high: u64) {
        self.mix(low, high);
    }
}

/// Reads up to eight bytes as a little-endian integer. Uses two possibly overlapping loads, because
/// a variable-length copy is a function call and this runs tens of thousands of times per run.
#[inline]
fn word(bytes: &[u8]) -> u64 {
    if let Some(word) = bytes.first_chunk::<8>() {
        return u64::from_le_bytes(*word);
    }
    if let (Some(low), Some(high)) = (bytes.first_chunk::<4>(), bytes.last_chunk::<4>()) {
        let at = 8 * (bytes.len() - 4);
        return u64::from(u32::from_le_bytes(*low)) | u64::from(u32::from_le_bytes(*high)) << at;
    }
    bytes.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte))
}

impl Hasher for TraceHasher {
    #[inline]
    fn finish(&self) -> u64 {
        self.0
    }
    #[inline]
    fn write(&mut self, bytes: &[u8]) {
        let (blocks, rest) = bytes.as_chunks::<16>();
        for block in blocks {
            let (low, high) = block.split_at(8);
            self.mix(word(low), word(high));
        }
        let (low, high) = rest.split_at(rest.len().min(8));
        self.mix(word(low), word(high) ^ ((bytes.len() as u64) << 57));
    }
    #[inline]
    fn write_u8(&mut self, n: u8) {
        self.mix(u64::from(n), 1);
    }
    #[inline]
    fn write_u16(&mut self, n: u16) {
        self.mix(u64::from(n), 2);
    }
    #[inline]
    fn write_u32(&mut self, n: u32) {
        self.mix(u64::from(n), 4);
    }
    #[inline]
    fn write_u64(&mut self, n: u64) {
        self.mix(n, 8);
    }
    #[inline]
    fn write_u128(&mut self, n: u128) {
        self.mix(n as u64, (n >> 64) as u64);
    }
    #[inline]
    fn write_usize(&mut self, n: usize) {
        self.write_u64(n as u64);
    }
    #[inline]
    fn write_isize(&mut self, n: isize) {
        self.write_u64(n as i64 as u64);
    }
}

#[cfg(test)]
mod tests {
    use core::hash::Hash;

    use super::*;

    fn hash_of(value: impl Hash) -> u64 {
        let mut hasher = TraceHasher::new(0);
        value.hash(&mut hasher);
        hasher.finish()
    }

    #[test]
    fn the_hash_is_the_same_everywhere() {
        assert_eq!(hash_of((1u8, 2u64, "three", 4usize)), 5_788_048_354_079_740_033);
    }

    #[test]
    fn words_are_read_little_endian() {
        let bytes = [1, 2, 3, 4, 5, 6, 7, 8];
        for len in 0..=8 {
            let mut padded = [0; 8];
            padded[..len].copy_from_slice(&bytes[..len]);
            assert_eq!(word(&bytes[..len]), u64::from_le_bytes(padded));
        }
    }

    #[test]
    fn a_changed_bit_changes_the_hash() {
        let zeros = [0u8; 64];
        let clean = hash_of(zeros);
        for bit in 0..512 {
            let mut bytes = zeros;
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_ne!(hash_of(bytes), clean, "bit {bit}");
        }
        assert_ne!(hash_of([0u8; 16]), hash_of([0u8; 17]));
        assert_ne!(hash_of((0u8, 1u8)), hash_of((1u8, 0u8)));
    }
}
