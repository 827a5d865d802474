//! Generates a node's random numbers, either from system entropy or from a seed that makes a simulation
//! repeatable.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use windlass_core::retry::mix;

/// Increment between two states of the seeded generator. It is odd, so that the generator visits all states.
const STEP: u64 = 0x9E37_79B9_7F4A_7C15;

/// A cheap handle to a random number generator that is shared by all clones. Defaults to system entropy.
#[derive(Debug, Clone, Default)]
pub struct Rng {
    seeded: Option<Arc<AtomicU64>>,
}

impl Rng {
    /// Returns a generator seeded by the operating system.
    pub fn system() -> Rng {
        Rng::default()
    }

    /// Returns a generator whose output depends only on the seed and the order of calls. Do not use it for
    /// secrets.
    pub fn seeded(seed: u64) -> Rng {
        Rng { seeded: Some(Arc::new(AtomicU64::new(seed))) }
    }

    /// Returns a random 64-bit number.
    pub fn u64(&self) -> u64 {
        match &self.seeded {
            None => rand::random(),
            Some(state) => mix(state.fetch_add(STEP, Ordering::Relaxed)),
        }
    }

    /// Returns a random 128-bit number.
    pub fn u128(&self) -> u128 {
        u128::from(self.u64()) << 64 | u128::from(self.u64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeded_generator_is_repeatable_and_shared_by_clones() {
        let draw = |rng: &Rng| [rng.u64(), rng.clone().u64(), rng.u64()];
        let first = draw(&Rng::seeded(7));
        assert_eq!(first, draw(&Rng::seeded(7)));
        assert_ne!(first, draw(&Rng::seeded(8)));
        assert!(first[0] != first[1] && first[1] != first[2]);
        assert_ne!(Rng::system().u128(), Rng::system().u128());
    }
}
