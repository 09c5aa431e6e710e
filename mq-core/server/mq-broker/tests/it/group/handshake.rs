//! The handshake on a master's port for slaves.

use std::io;
use std::time::Duration;

use serde_json::{Value, json};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::{Group, NAME};

/// A replica that has lost its role meanwhile does not respond, so the request goes to the next master after this time.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_ATTEMPTS: usize = 24;

/// Returns the master's response to a slave that speaks these versions and names an epoch that is over.
async fn handshake(group: &Group, oldest: u32, newest: Option<u32>) -> Value {
    let request = json!({
        "protocol": oldest, "newestProtocol": newest, "group": NAME, "id": 9, "incarnation": 1, "epoch": 0, "epochs": [],
        "min": 0, "end": 0, "settings": [],
    });
    let request = request.to_string();
    for _ in 0..MAX_ATTEMPTS {
        let master = group.master_where(|_| true).await;
        let exchange = async {
            let mut socket = TcpStream::connect(group.machines[master].ports[1].local_addr()?).await?;
            socket.write_i64(-1).await?;
            socket.write_u32(request.len() as u32).await?;
            socket.write_all(request.as_bytes()).await?;
            let mut response = vec![0; socket.read_u32().await? as usize];
            socket.read_exact(&mut response).await?;
            io::Result::Ok(response)
        };
        if let Ok(Ok(response)) = timeout(ATTEMPT_TIMEOUT, exchange).await {
            return serde_json::from_slice(&response).unwrap();
        }
    }
    panic!("no master responds to a handshake");
}

#[tokio::test]
async fn master_rejects_slave_when_it_does_not_speak_the_masters_version() {
    let group = Group::start("").await;
    for version in [4, 6] {
        let response = handshake(&group, version, None).await;
        let expected = format!("version 5 of the group's protocol, and the slave version {version}");
        assert!(response["rejected"].as_str().is_some_and(|reason| reason.contains(&expected)), "{response}");
    }
    for (oldest, newest) in [(4, Some(5)), (5, None), (5, Some(6))] {
        let response = handshake(&group, oldest, newest).await;
        assert!(response["otherEpoch"].is_u64(), "versions {oldest} to {newest:?} pass the check: {response}");
    }
}
