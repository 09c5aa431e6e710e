//! What the requests and the consumers of the order service work with.

use std::time::Duration;

use sea_orm::DatabaseConnection;
use shop_platform::clock::Clock;
use shop_platform::gateway::GatewayClient;
use txn_sdk::TxnProducer;

pub(super) struct OrderContext {
    pub(super) db: DatabaseConnection,
    pub(super) clock: Clock,
    pub(super) txn: TxnProducer<DatabaseConnection>,
    pub(super) gateway: GatewayClient,
    pub(super) callback_url: String,
    pub(super) close_after: Duration,
}
