//! Finds the masters, slaves and replicas that are not ready, for `mq admin broker health`.

use std::collections::BTreeMap;

use anyhow::Result;
use mq_admin::{Admin, RuntimeStats};

/// Returns the broker name of each address that the routes or the controller know.
pub(crate) async fn names_by_address(admin: &Admin) -> Result<BTreeMap<String, String>> {
    let mut names = BTreeMap::new();
    for (name, broker) in admin.clusters().await?.broker_addr_table {
        names.extend(broker.broker_addrs.into_values().map(|address| (address, name.clone())));
    }
    // While the controller has no leader, the slaves in the routes report that.
    let controller = admin.find_controller().await.ok().flatten();
    for (name, group) in controller.into_iter().flat_map(|controller| controller.groups) {
        names.extend(group.state.replicas.into_values().map(|replica| (replica.addresses.clients, name.clone())));
    }
    Ok(names)
}

/// Returns a sentence if the broker at this address is not ready. Apache's brokers only have to respond.
pub(super) async fn problem(admin: &Admin, address: &str) -> Option<String> {
    let reason = match admin.runtime_at(address).await {
        Ok(runtime) => RuntimeStats(&runtime).text("notReady")?.to_owned(),
        Err(error) => error.to_string(),
    };
    Some(format!("{address} is not ready: {reason}"))
}
