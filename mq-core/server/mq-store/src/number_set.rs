//! A set of numbers that lie close together: one bit each, in blocks that are created on demand.

use std::collections::HashMap;
use std::ops::Range;

const BLOCK_WORDS: u64 = 64;
const BLOCK_NUMBERS: u64 = BLOCK_WORDS * 64;

#[derive(Default)]
pub(crate) struct SparseBitSet(HashMap<u64, Box<[u64; BLOCK_WORDS as usize]>>);

impl SparseBitSet {
    pub(crate) fn contains_all(&self, numbers: Range<u64>) -> bool {
        let mut at = numbers.start;
        while at < numbers.end {
            let Some(block) = self.0.get(&(at / BLOCK_NUMBERS)) else { return false };
            let end = numbers.end.min((at / BLOCK_NUMBERS + 1) * BLOCK_NUMBERS);
            if !(at..end).map(position).all(|(word, bit)| block[word] & bit != 0) {
                return false;
            }
            at = end;
        }
        true
    }

    /// Returns false if the number was already there.
    pub(crate) fn insert(&mut self, number: u64) -> bool {
        let (word, bit) = position(number);
        let block = self.0.entry(number / BLOCK_NUMBERS).or_insert_with(|| Box::new([0; BLOCK_WORDS as usize]));
        let is_new = block[word] & bit == 0;
        block[word] |= bit;
        is_new
    }
}

/// The word within the block, and the bit within the word.
fn position(number: u64) -> (usize, u64) {
    ((number % BLOCK_NUMBERS / 64) as usize, 1 << (number % 64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_has_the_numbers_that_were_put_into_it_and_no_others() {
        let mut set = SparseBitSet::default();
        let is_in = |number: u64| number.is_multiple_of(7) || (4090..4100).contains(&number);
        for is_new in [true, false] {
            (0..20_000).filter(|number| is_in(*number)).for_each(|number| assert_eq!(set.insert(number), is_new));
        }
        for number in 0..30_000 {
            assert_eq!(set.contains_all(number..number + 1), number < 20_000 && is_in(number), "{number}");
        }
        for (numbers, are_in) in [(4090..4100, true), (4089..4100, false), (4090..4101, false), (9..9, true)] {
            assert_eq!(set.contains_all(numbers.clone()), are_in, "{numbers:?}");
        }
    }
}
