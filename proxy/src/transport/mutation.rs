//! Damages valid input, to fuzz the readers that see a connection before any check.

/// Values at which lengths, flags and lines end.
const EDGES: &[u8] = b"\0\x01\x0F\x3F\x7F\x80\xFF\r\n ";

pub(super) fn mutate(bytes: &mut Vec<u8>, random: &mut fastrand::Rng) {
    for _ in 0..random.u8(1..4) {
        let Some(at) = random.choice(0..bytes.len()) else {
            return;
        };
        let edge = EDGES[random.usize(..EDGES.len())];
        match random.u8(..6) {
            0 => bytes[at] ^= 1 << random.u8(..8),
            1 => bytes[at] = random.u8(..),
            2 => bytes[at] = edge,
            3 => _ = bytes.splice(at..at, vec![edge; random.usize(1..16)]),
            4 => _ = bytes.remove(at),
            _ => bytes.truncate(at),
        }
    }
}
