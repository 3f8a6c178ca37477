//! A test helper that randomly damages valid input, to fuzz the parsers that read a connection before authentication.

/// Boundary values for lengths and flags, and the separators of lines and words.
const BOUNDARY_BYTES: &[u8] = b"\0\x01\x0F\x3F\x7F\x80\xFF\r\n ";

/// Applies one to three random edits.
pub(super) fn mutate(bytes: &mut Vec<u8>, random: &mut fastrand::Rng) {
    for _ in 0..random.u8(1..4) {
        let Some(at) = random.choice(0..bytes.len()) else {
            return;
        };
        let boundary = BOUNDARY_BYTES[random.usize(..BOUNDARY_BYTES.len())];
        match random.u8(..6) {
            0 => bytes[at] ^= 1 << random.u8(..8),
            1 => bytes[at] = random.u8(..),
            2 => bytes[at] = boundary,
            3 => _ = bytes.splice(at..at, vec![boundary; random.usize(1..16)]),
            4 => _ = bytes.remove(at),
            _ => bytes.truncate(at),
        }
    }
}
