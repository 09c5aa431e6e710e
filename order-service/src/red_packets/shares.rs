//! Divides the money of a red packet at random.

use rand::RngExt;
use rand::seq::index;

/// Returns the next of the `shares` into which `left_minor` is divided. There must be at least one minor unit for each share.
///
/// Imagine the minor units in a row, with a gap between each two of them. Cutting the row at random gaps divides it into
/// shares of at least 1, and every division is equally likely. This function cuts so, and returns the first share. The other
/// shares are an equally random division of the rest, so the next call may cut the rest again. That is why no position in the
/// order of the friends is better than another.
pub fn next(left_minor: i64, shares: i64, rng: &mut impl RngExt) -> i64 {
    let [gaps, cuts] = [left_minor - 1, shares - 1].map(|count| usize::try_from(count).unwrap_or(0));
    let first_cut = index::sample(rng, gaps, cuts).into_iter().min();
    first_cut.and_then(|gap| i64::try_from(gap + 1).ok()).unwrap_or(left_minor)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use mq_test_support::case_seed;
    use rand::SeedableRng;
    use rand::rngs::StdRng;

    use super::*;

    fn divide(total_minor: i64, shares: i64, rng: &mut StdRng) -> Vec<i64> {
        let mut left_minor = total_minor;
        let next = |shares| {
            let share = next(left_minor, shares, rng);
            left_minor -= share;
            share
        };
        (1..=shares).rev().map(next).collect()
    }

    #[test]
    fn shares_are_at_least_1_and_add_up() {
        let mut rng = StdRng::seed_from_u64(case_seed(1));
        let small = (1..=120).flat_map(|total| (1..=18.min(total)).map(move |shares| (total, shares)));
        let large = [(100, 18), (100, 100), (10_000_000_000, 1), (10_000_000_000, 18), (i64::MAX, 2)];
        for (total, shares) in small.chain(large) {
            for _ in 0..5 {
                let divided = divide(total, shares, &mut rng);
                let is_right = divided.iter().all(|share| *share >= 1) && divided.iter().sum::<i64>() == total;
                assert!(is_right, "{total} in {shares} shares: {divided:?}");
            }
        }
    }

    #[test]
    fn every_division_is_equally_likely() {
        const EACH: usize = 1_000;
        let mut rng = StdRng::seed_from_u64(case_seed(1));
        let mut seen: BTreeMap<Vec<i64>, usize> = BTreeMap::new();
        for _ in 0..10 * EACH {
            *seen.entry(divide(6, 3, &mut rng)).or_default() += 1;
        }
        assert_eq!(seen.len(), 10, "6 can be divided into 3 shares in 10 ways: {seen:?}");
        // The standard deviation is 30.
        assert!(seen.values().all(|times| times.abs_diff(EACH) < 150), "{seen:?}");
    }
}
