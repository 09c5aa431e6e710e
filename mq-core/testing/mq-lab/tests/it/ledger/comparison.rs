//! Compares the entries of the ledger with the effects of one consumer group. It does no I/O.

use std::collections::{HashMap, HashSet};

/// A committed change of an account. Its message has only the id.
pub(super) struct Entry {
    pub(super) id: i64,
    pub(super) account: i64,
    /// The account's version. It is incremented under the account's row lock, so it gives the order of the commits.
    pub(super) version: i64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct DifferenceCounts {
    /// Entries without an effect.
    pub(super) missing: usize,
    /// Effects of an entry that already had one.
    doubled: usize,
    /// Effects without an entry.
    invented: usize,
    /// First effects that came after the effect of a higher version of their account.
    out_of_order: usize,
}

/// `effects` has the ids of entries in the order in which they took effect.
pub(super) fn compare(entries: &[Entry], effects: &[i64]) -> DifferenceCounts {
    let by_id: HashMap<_, _> = entries.iter().map(|entry| (entry.id, entry)).collect();
    let mut counts = DifferenceCounts::default();
    let mut applied = HashSet::new();
    let mut highest_versions = HashMap::new();
    for id in effects {
        let Some(entry) = by_id.get(id) else {
            counts.invented += 1;
            continue;
        };
        let highest = highest_versions.entry(entry.account).or_insert(entry.version);
        if !applied.insert(id) {
            counts.doubled += 1;
        } else if entry.version < *highest {
            counts.out_of_order += 1;
        } else {
            *highest = entry.version;
        }
    }
    counts.missing = entries.len() - applied.len();
    counts
}

#[test]
fn each_difference_is_counted_once() {
    let entries = [13, 21, 11, 12].map(|id| Entry { id, account: id / 10, version: id % 10 });
    let cases: [(&str, &[i64], [usize; 4]); 9] = [
        ("all in order", &[11, 12, 13, 21], [0, 0, 0, 0]),
        ("accounts interleave", &[11, 12, 21, 13], [0, 0, 0, 0]),
        ("no effects", &[], [4, 0, 0, 0]),
        ("a gap", &[11, 13, 21], [1, 0, 0, 0]),
        ("a late copy", &[11, 12, 13, 11, 21], [0, 1, 0, 0]),
        ("an entry that was rolled back", &[11, 14, 12, 13, 21], [0, 0, 1, 0]),
        ("one entry is late", &[12, 13, 11, 21], [0, 0, 0, 1]),
        ("one entry overtakes two", &[13, 11, 12, 21], [0, 0, 0, 2]),
        ("the totals are equal", &[12, 11, 11, 99], [2, 1, 1, 1]),
    ];
    for (case, effects, [missing, doubled, invented, out_of_order]) in cases {
        assert_eq!(compare(&entries, effects), DifferenceCounts { missing, doubled, invented, out_of_order }, "{case}");
    }
}
