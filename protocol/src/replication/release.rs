//! The releases beside which a server runs: this one, and the one before it.

/// The oldest release of mini-MQ that a server accepts as its peer.
pub const OLDEST_PEER: &str = "0.1.7";

/// Whether a server that reports this release is older than [`OLDEST_PEER`].
pub fn is_too_old(release: &str) -> bool {
    let numbers = |release: &str| {
        Vec::from_iter(
            release
                .split('.')
                .map_while(|part| part.parse::<u32>().ok()),
        )
    };
    numbers(release) < numbers(OLDEST_PEER)
}

/// The refusal of `peer`, which runs `release`.
pub fn too_old(peer: &str, release: &str) -> String {
    format!(
        "{peer} runs mini-MQ {release}, and {} runs only beside {OLDEST_PEER} or later: upgrade all servers to \
         {OLDEST_PEER} first, or stop them all for the upgrade",
        env!("CARGO_PKG_VERSION")
    )
}

/// Stands for the release of a peer that does not name it, but lacks the fields of 0.1.5.
pub const BEFORE_0_1_5: &str = "0.1.4 or earlier";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn releases_are_compared_by_their_numbers() {
        for release in ["0.1.0", "0.1.6"] {
            assert!(is_too_old(release), "{release}");
        }
        for release in [
            OLDEST_PEER,
            "0.1.10",
            "0.2.0-rc.1",
            "1.0.0",
            env!("CARGO_PKG_VERSION"),
        ] {
            assert!(!is_too_old(release), "{release}");
        }
    }
}
