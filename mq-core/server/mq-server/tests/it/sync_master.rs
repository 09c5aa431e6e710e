//! What a `SYNC_MASTER` responds while its slave is away.

use std::path::Path;

use mq_net::PortPicker;
use mq_protocol::body::{self, ReplicationStatus};
use mq_protocol::codes::request;
use mq_protocol::codes::response::{FLUSH_SLAVE_TIMEOUT, SUCCESS};
use mq_protocol::command::Command;
use mq_protocol::header::SendMessage;
use mq_test_support::{equal, eventually_blocking};

use crate::process::MqProcess;
use crate::wire::WireClient;

fn broker(store: &Path, settings: &str) -> MqProcess {
    let mut arguments = vec!["broker", "--store", store.to_str().expect("a plain path")];
    arguments.extend(settings.split(' ').flat_map(|setting| ["--set", setting]));
    MqProcess::ready_with_environment(&arguments, &[])
}

/// Sends a message, and returns the code of the response.
fn send(master: &MqProcess) -> i32 {
    let header = SendMessage { queue_id: 0, ..SendMessage::new("producers".into(), "orders".into()) };
    let mut command = Command::request(request::SEND_MESSAGE_V2).with_body("paid".as_bytes());
    header.encode_v2(&mut command.ext);
    WireClient::connect(master.broker()).call(command).code
}

fn wait_for_slaves_in_sync(master: &MqProcess, slaves: u32) {
    let mut client = WireClient::connect(master.broker());
    eventually_blocking("the slaves are in sync", || {
        let response = client.call(Command::request(request::GET_BROKER_HA_STATUS));
        equal(body::from_json::<ReplicationStatus>("status", &response.body).unwrap().in_sync_slave_nums, slaves)
    });
}

#[test]
fn single_copy_gets_no_send_ok_once_a_slave_was_connected_unless_a_setting_allows_it() {
    let directory = tempfile::tempdir().unwrap();
    let [of_master, of_slave] = ["master", "slave"].map(|name| directory.path().join(name));
    let mut picker = PortPicker::default();
    let [port, slave_port] = [(); 2].map(|()| picker.pick().unwrap());
    // No stall of a busy machine puts the slave out of sync.
    let sync = format!("brokerRole=SYNC_MASTER listenPort={port} slaveTimeout=600000 haMaxTimeSlaveNotCatchup=500000");
    let master = broker(&of_master, &sync);
    assert_eq!(send(&master), SUCCESS, "before the first slave");

    let following =
        format!("brokerRole=SLAVE brokerId=1 listenPort={slave_port} haMasterAddress=127.0.0.1:{}", port + 1);
    let slave = broker(&of_slave, &following);
    wait_for_slaves_in_sync(&master, 1);
    assert_eq!(send(&master), SUCCESS, "with the slave");
    slave.kill();
    wait_for_slaves_in_sync(&master, 0);
    assert_eq!(send(&master), FLUSH_SLAVE_TIMEOUT, "while the slave is away");
    master.kill();

    for (more, code) in
        [("", FLUSH_SLAVE_TIMEOUT), (" inSyncReplicas=1", SUCCESS), (" enableAutoInSyncReplicas=true", SUCCESS)]
    {
        assert_eq!(send(&broker(&of_master, &format!("{sync}{more}"))), code, "after a restart{more}");
    }
}
