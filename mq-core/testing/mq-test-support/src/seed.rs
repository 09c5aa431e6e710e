//! The seed of all random tests, and the share of their cases that a run plays.

use std::sync::LazyLock;

/// Returns `TEST_SEED`, or 0 if it is not set. The first call prints the seed.
pub fn test_seed() -> u64 {
    static SEED: LazyLock<u64> = LazyLock::new(|| {
        let given = std::env::var("TEST_SEED").ok().filter(|seed| !seed.is_empty());
        let seed = given.map_or(0, |seed| seed.parse().expect("TEST_SEED is a number"));
        eprintln!("TEST_SEED={seed}");
        seed
    });
    *SEED
}

/// Returns the seed of a test's numbered case. With the default [`test_seed`] that is the number itself.
pub fn case_seed(case: u64) -> u64 {
    // A large odd factor keeps the cases of neighbouring seeds apart.
    test_seed().wrapping_mul(0x9E37_79B9_7F4A_7C15).wrapping_add(case)
}

/// How many cases of the large tests a run plays.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CaseSampling {
    /// All cases. `PROOF_SHARE=all` selects this.
    Full,
    /// The share that this seed selects.
    Sample(u64),
}

impl CaseSampling {
    pub fn from_env() -> Self {
        match std::env::var("PROOF_SHARE").unwrap_or_default().as_str() {
            "all" => Self::Full,
            "" => Self::Sample(test_seed()),
            other => panic!("PROOF_SHARE={other} is not `all`; TEST_SEED selects a share"),
        }
    }

    /// Returns all cases, or for a sample one in `parts`, evenly spread.
    pub fn one_in<T, I: Iterator<Item = T>>(self, parts: usize, all: I) -> impl Iterator<Item = T> {
        let (first, step) = match self {
            Self::Full => (0, 1),
            Self::Sample(seed) => ((seed % parts as u64) as usize, parts),
        };
        all.skip(first).step_by(step)
    }

    /// Returns the end of a report's sentence, which says how to play the same cases again.
    pub fn report_suffix(self) -> String {
        match self {
            Self::Full => String::new(),
            Self::Sample(seed) => format!("; the share of TEST_SEED={seed}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_of_consecutive_seeds_cover_all_cases() {
        let cases = |coverage: CaseSampling| coverage.one_in(3, 0..8).collect::<Vec<_>>();
        assert_eq!(cases(CaseSampling::Full), Vec::from_iter(0..8));
        assert_eq!([0, 1, 5].map(CaseSampling::Sample).map(cases), [vec![0, 3, 6], vec![1, 4, 7], vec![2, 5]]);
    }
}
