//! Chooses which unsynced changes survive a simulated power cut. It has no state.

use std::collections::BTreeSet;
use std::ops::Range;

use super::image::{ContentChange, DirectoryChange, FsImage, Inode};

const SECTOR_BYTES: u64 = 512;

/// Which unsynced changes survive the crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashMode {
    Drop,
    Keep,
    /// Some number of the oldest changes survives.
    Prefix,
    /// Like `Prefix`, and the next write survives up to some sector.
    Torn,
    /// Any sectors of any writes survive. Of the changes to each directory, some number of the oldest survives.
    Subset,
}

impl CrashMode {
    pub const ALL: [Self; 5] = [Self::Drop, Self::Keep, Self::Prefix, Self::Torn, Self::Subset];
}

/// A change of a file or of a directory.
#[derive(Clone)]
pub(super) enum UnsyncedChange {
    Content { inode: Inode, change: ContentChange },
    Name(DirectoryChange),
}

impl UnsyncedChange {
    pub(super) fn apply(&self, image: &mut FsImage) {
        match self {
            Self::Content { inode, change } => image.change(*inode, change),
            Self::Name(naming) => image.name(naming),
        }
    }
}

/// Returns the changes that reach the disk, oldest first. Equal arguments give equal results.
pub(super) fn survivors(unsynced: &[UnsyncedChange], mode: CrashMode, seed: u64) -> Vec<UnsyncedChange> {
    let mut rng = Rng(seed);
    match mode {
        CrashMode::Drop => Vec::new(),
        CrashMode::Keep => unsynced.to_vec(),
        CrashMode::Prefix => unsynced[..rng.below(unsynced.len() + 1)].to_vec(),
        CrashMode::Torn => {
            let kept = rng.below(unsynced.len() + 1);
            let mut survivors = unsynced[..kept].to_vec();
            if let Some(UnsyncedChange::Content { inode, change: ContentChange::Write { at, bytes } }) =
                unsynced.get(kept)
            {
                let sectors: Vec<_> = sectors(*at, bytes.len()).collect();
                let torn = sectors[..rng.below(sectors.len())].last().map_or(0, |sector| sector.end);
                let change = ContentChange::Write { at: *at, bytes: bytes[..torn].to_vec() };
                survivors.push(UnsyncedChange::Content { inode: *inode, change });
            }
            survivors
        }
        CrashMode::Subset => any_sectors(unsynced, &mut rng),
    }
}

fn any_sectors(unsynced: &[UnsyncedChange], rng: &mut Rng) -> Vec<UnsyncedChange> {
    let mut survivors = Vec::new();
    let mut ended_directories = BTreeSet::new();
    for event in unsynced {
        match event {
            UnsyncedChange::Name(naming) => {
                if rng.below(4) == 0 {
                    ended_directories.insert(naming.directory());
                }
                if !ended_directories.contains(naming.directory()) {
                    survivors.push(event.clone());
                }
            }
            UnsyncedChange::Content { inode, change: ContentChange::Write { at, bytes } } => {
                for sector in sectors(*at, bytes.len()).filter(|_| rng.below(2) == 0) {
                    let change = ContentChange::Write { at: at + sector.start as u64, bytes: bytes[sector].to_vec() };
                    survivors.push(UnsyncedChange::Content { inode: *inode, change });
                }
            }
            UnsyncedChange::Content { .. } if rng.below(2) == 0 => survivors.push(event.clone()),
            UnsyncedChange::Content { .. } => {}
        }
    }
    survivors
}

/// Splits a write into the pieces that a disk writes atomically, as ranges of its bytes.
fn sectors(at: u64, bytes: usize) -> impl Iterator<Item = Range<usize>> {
    let mut start = 0;
    std::iter::from_fn(move || {
        let room = SECTOR_BYTES - (at + start as u64) % SECTOR_BYTES;
        let sector = start..bytes.min(start + room as usize);
        start = sector.end;
        (!sector.is_empty()).then_some(sector)
    })
}

/// SplitMix64.
struct Rng(u64);

impl Rng {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        ((mixed ^ (mixed >> 31)) % limit.max(1) as u64) as usize
    }
}
