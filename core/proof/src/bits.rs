//! Keys as bit strings. Each byte is a 1 followed by its eight bits, and zeros follow the last
//! byte. No two keys have the same bits, even if one is a prefix of the other, and the order of the
//! bit strings is that of the keys.

const BITS_PER_BYTE: usize = 9;

/// Returns the bit of `key` at `index`.
pub(crate) fn bit_at(key: &[u8], index: u16) -> bool {
    let (byte, offset) = (index as usize / BITS_PER_BYTE, index as usize % BITS_PER_BYTE);
    byte < key.len() && (0x100 | key[byte] as usize) & (0x100 >> offset) != 0
}

/// Returns the index of the first bit in which two keys differ, or `None` if they are equal.
pub(crate) fn critical_bit(a: &[u8], b: &[u8]) -> Option<u16> {
    let common = a.iter().zip(b).take_while(|(a, b)| a == b).count();
    let offset = match (a.get(common), b.get(common)) {
        (None, None) => return None,
        (Some(a), Some(b)) => 1 + (a ^ b).leading_zeros() as usize,
        _ => 0,
    };
    Some((common * BITS_PER_BYTE + offset) as u16)
}

/// Returns whether all keys that start with `prefix` have the same bit at `index`.
pub(crate) fn is_within(prefix: &[u8], index: u16) -> bool {
    usize::from(index) < prefix.len() * BITS_PER_BYTE
}
