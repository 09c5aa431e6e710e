//! The ledger on replica groups with users, TLS and the tier, while one group is added and another is removed.

use std::collections::{HashMap, HashSet};

use mq_test_support::CaseSampling;
use mq_testkit::database::DatabaseKind;
use mq_testkit::scaling::{BROKER_A, BROKER_B, BROKER_C, production_options, wait_for_archive};

use super::deployment::Fault::{
    AddBroker, AddOutbox, AddQueues, DatabaseOutage, KillJavaConsumer, KillMaster, KillRelay, KillSdkConsumer,
    KillWriter, RemoveBroker,
};
use super::run;

#[test]
#[ignore = "needs PostgreSQL and SeaweedFS, and is slow"]
fn effects_match_rows_while_a_group_is_replaced() {
    let faults = [
        // The first group starts alone, so it has the hot accounts, and the drain has to move them.
        AddOutbox,
        KillRelay,
        AddBroker(BROKER_B),
        AddQueues,
        KillMaster(BROKER_A),
        KillJavaConsumer,
        AddBroker(BROKER_C),
        KillMaster(BROKER_B),
        KillSdkConsumer,
        KillWriter,
        RemoveBroker { name: BROKER_A, successor: BROKER_C },
        // The restarted writers and relays must find the order keys that the drain has moved to another broker.
        KillWriter,
        KillRelay,
        KillRelay,
        KillMaster(BROKER_C),
        // The outage comes last, because it produces a dead letter, which would block the broker's removal.
        DatabaseOutage,
    ];
    let transactions = if CaseSampling::from_env() == CaseSampling::Full { 4_000 } else { 2_000 };
    let deployment = run(DatabaseKind::Postgres, production_options(1), transactions, &faults).unwrap();

    let entries = deployment.database.entries().unwrap();
    let accounts: HashMap<_, _> = entries.iter().map(|entry| (entry.id, entry.account)).collect();
    let deliveries = deployment.java_deliveries().unwrap();
    let [source, successor] = [BROKER_A, BROKER_C].map(|name| {
        let from_name = deliveries.iter().filter(|delivery| delivery.broker_name == name);
        from_name.map(|delivery| accounts[&delivery.entry_id]).collect::<HashSet<_>>()
    });
    assert!(!source.is_disjoint(&successor), "no account has moved to the successor");
    for name in &deployment.brokers {
        wait_for_archive(&deployment.cluster, name).unwrap();
    }
}
