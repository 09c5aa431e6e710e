//! Removes or restores the write permission of a broker: WIPE_WRITE_PERM_OF_BROKER (205) and ADD_WRITE_PERM_OF_BROKER
//! (327).
//!
//! The name server changes `brokerPermission` at the broker's master, which saves, replicates, enforces and registers
//! it. A change of the routes alone would end with the next registration, and would not stop a client with an old
//! route.

use std::time::Duration;

use mq_net::{Connector, RpcClient, RpcError};
use mq_protocol::body::perm;
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::java_properties;
use tokio::time::timeout;

const KEY: &str = "brokerPermission";
/// The master writes to disk, and waits for its replicas and its registration.
const TIMEOUT: Duration = Duration::from_secs(15);

/// Sets or clears the write bit of the master at this address. The error is a sentence for the operator.
pub(crate) async fn set_writable(connector: &Connector, master: &str, writable: bool) -> Result<(), String> {
    let changed = timeout(TIMEOUT, update(connector, master, writable)).await;
    changed
        .unwrap_or_else(|_| Err("the request timed out".to_owned()))
        .map_err(|error| format!("the master at {master} has not confirmed the change of {KEY}: {error}; try again"))
}

async fn update(connector: &Connector, master: &str, writable: bool) -> Result<(), String> {
    let mut client = RpcClient::connect(connector, master).await.map_err(|error| error.to_string())?;
    let settings = client.call(Command::request(request::GET_BROKER_CONFIG)).await.map_err(reason)?;
    let settings = java_properties::parse(&String::from_utf8_lossy(&settings.body));
    let current = settings.iter().find(|(key, _)| key == KEY).and_then(|(_, value)| value.parse::<u32>().ok());
    let current = current.ok_or("it does not report this setting")?;
    let changed = if writable { current | perm::WRITE } else { current & !perm::WRITE };
    let update = Command::request(request::UPDATE_BROKER_CONFIG).with_body(format!("{KEY}={changed}\n"));
    client.call(update).await.map(drop).map_err(reason)
}

/// A master's remark is a sentence for the operator already.
fn reason(error: RpcError) -> String {
    match error {
        RpcError::Rejected { remark, .. } => remark,
        error => error.to_string(),
    }
}
