//! The official Java gRPC client runs transactions on a replica group whose master is killed.
//! Each replica has a producer that knows no other address.

use mq_lab::group::GroupNodeId;
use mq_lab::group::senders::{JavaProducerProcess, outages};

use crate::group_clients::{TRANSACTIONS, assert_one_outcome_each, start};

const KILLS: usize = 3;

#[test]
#[ignore = "needs an official gRPC client"]
fn each_transaction_has_one_outcome_and_is_stored_once_when_the_master_is_killed() {
    let mut group = start("");
    let replicas = group.replicas();
    let mut java = JavaProducerProcess::start_grpc(&replicas, group.directory.path()).unwrap();
    let producers: Vec<_> = replicas.iter().map(|_| java.transact(TRANSACTIONS).unwrap()).collect();
    let all_send = || producers.iter().for_each(|producer| producer.wait_for_sends(20).unwrap());
    for _ in 0..KILLS {
        all_send();
        let master = GroupNodeId::Replica(group.in_sync().unwrap());
        let kill = || group.kill(master).and_then(|()| group.restart(master)).and_then(|()| group.in_sync().map(drop));
        let outages = outages(&producers, kill).unwrap();
        println!("{master} was killed; without a successful transaction, by the dialled replica: {outages:.2?}");
    }
    all_send();
    java.end().unwrap();
    println!("{}", assert_one_outcome_each(&group, &producers));
}
