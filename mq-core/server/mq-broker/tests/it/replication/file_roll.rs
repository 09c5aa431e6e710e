//! A slave follows its quiet master into the next file, without the rest of the last one.

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::*;
use crate::file_roll::{FILE_BYTES, QUIET};
use crate::harness::SendBuilder;
use crate::retention::HOUR;

async fn send_and_end_file(env: &BrokerEnv, master: &TestBroker) {
    master.connect().await.send(SendBuilder::to("T").body("old")).await;
    env.clock.advance(HOUR * 23);
    eventually("the file ends", async || status(master).await.master_commit_log_max_offset > FILE_BYTES.cast_signed())
        .await;
    master.connect().await.send(SendBuilder::to("T").body("new")).await;
}

#[tokio::test]
async fn slave_has_the_messages_on_both_sides_of_a_long_blank() {
    let env = BrokerEnv::new();
    let master = master(&env, QUIET).await;
    let slave = slave(&BrokerEnv::new(), &master, QUIET).await;
    send_and_end_file(&env, &master).await;
    assert_eq!(bodies(&mut slave.connect().await, "T", 2).await, ["old", "new"]);
}

#[tokio::test]
async fn master_skips_the_rest_of_a_blank_when_its_slave_acknowledges_the_end_of_the_file() {
    let env = BrokerEnv::new();
    let master = master(&env, QUIET).await;
    send_and_end_file(&env, &master).await;
    let mut link = TcpStream::connect(port_for_slaves(master.address)).await.unwrap();
    link.write_u64(0).await.unwrap();
    let mut received = 0;
    while link.read_u64().await.unwrap() < FILE_BYTES {
        let mut frame = vec![0; link.read_u32().await.unwrap() as usize];
        link.read_exact(&mut frame).await.unwrap();
        if received == 0 {
            link.write_u64(FILE_BYTES).await.unwrap();
            all_acknowledged(&master).await;
        }
        received += frame.len() as u64;
    }
    assert!(received < FILE_BYTES, "{received} bytes of the first file were sent");
}

async fn all_acknowledged(master: &TestBroker) {
    eventually("the master has the acknowledgement", async || {
        status(master).await.ha_connection_info.iter().any(|slave| slave.slave_ack_offset == FILE_BYTES.cast_signed())
    })
    .await;
}
