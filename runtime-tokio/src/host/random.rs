//! Random numbers from the operating system.

/// Returns a random `u64` from the operating system.
pub(crate) fn random_u64() -> u64 {
    getrandom::u64().expect("the operating system's random number generator failed")
}

/// Returns a random 32-byte secret from the operating system's secure generator.
#[must_use]
pub fn secret() -> [u8; 32] {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes).expect("the operating system's random number generator failed");
    bytes
}
