//! The timeouts of the broker's requests to a name server or another broker.

use std::time::Duration;

use mq_net::{Connector, RpcClient, RpcError};

/// Timeout for a server, which usually responds within milliseconds. It allows for a busy machine, and is long
/// because a name server removes a broker whose connection ends.
const TIMEOUT: Duration = Duration::from_secs(20);

pub(crate) async fn connect(connector: &Connector, address: &str) -> Result<RpcClient, RpcError> {
    Ok(RpcClient::connect(&connector.clone().timeout(TIMEOUT), address).await?.with_timeout(TIMEOUT))
}
