//! Replica groups as real processes: random faults, state through changes of the master, and the guide that sets one up.

mod operations_guide;
mod state;

use std::time::Duration;

use mq_lab::group::soak::{self, SoakTotals};
use mq_test_support::test_seed;

/// One round is secured, and one is open.
const ROUNDS: u64 = 2;
const ROUND: Duration = Duration::from_secs(45);

#[test]
#[ignore = "needs root, and is slow"]
fn random_kills_pauses_and_cuts_cause_no_loss_or_stale_read() {
    let mut totals = SoakTotals::default();
    let first = test_seed();
    (first..first + ROUNDS).for_each(|seed| totals.add(soak::round(seed, ROUND)));
    let title = "Three replicas and three name servers in network namespaces, under random faults";
    println!("{title} from seed {first}.\n{totals}");
}
