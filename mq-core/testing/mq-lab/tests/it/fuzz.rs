//! Runs the fuzz targets with stable Rust on seeded mutations of real traffic of Apache's clients.

#[path = "../../../fuzz/seeds.rs"]
mod seeds;
#[path = "../../../fuzz/targets.rs"]
mod targets;

use std::panic;

use mq_test_support::{case_seed, test_seed};
use mq_testkit::process::workspace;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use seeds::{SeedCorpus, mutate};
use targets::TARGETS;

use crate::{replay, times};

#[test]
fn decoders_do_not_panic_when_input_is_mutated() {
    // CHECKBACK_CRASHES=100000 runs more cases.
    let cases = u64::from(times(500));
    let seeds = SeedCorpus::read();
    for (name, target) in TARGETS {
        let seeds = seeds.for_target(name);
        assert!(!seeds.is_empty(), "{name}");
        seeds.iter().for_each(|seed| target(seed));
        for case in 0..cases {
            let mut rng = StdRng::seed_from_u64(case_seed(case));
            let mut pick = || &seeds[rng.random_range(0..seeds.len())];
            let seed = pick();
            let other = pick();
            let bytes = mutate(&mut rng, seed, other);
            if let Err(panic) = panic::catch_unwind(|| target(&bytes)) {
                println!("{name}, case {case}: {:?}; {}", bytes, replay("fuzz::", test_seed()));
                panic::resume_unwind(panic);
            }
        }
        println!("{name}: {} seeds, {cases} mutations", seeds.len());
    }
}

#[test]
fn every_target_has_a_libfuzzer_program() {
    let directory = workspace().join("mq-core/testing/fuzz");
    let manifest = std::fs::read_to_string(directory.join("Cargo.toml")).unwrap();
    let entries = std::fs::read_dir(directory.join("fuzz_targets")).unwrap();
    let mut files: Vec<_> = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect();
    let mut expected: Vec<_> = TARGETS.iter().map(|(name, _)| format!("{name}.rs")).collect();
    files.sort();
    expected.sort();
    assert_eq!(files, expected);
    for (name, _) in TARGETS {
        assert!(manifest.contains(&format!("path = \"fuzz_targets/{name}.rs\"")), "{name} is not in Cargo.toml");
        let program = std::fs::read_to_string(directory.join(format!("fuzz_targets/{name}.rs"))).unwrap();
        assert!(program.contains(&format!("targets::{name}(data)")), "{name}.rs runs another target");
    }
}
