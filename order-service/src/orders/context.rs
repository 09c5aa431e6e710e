//! What the requests and the consumers of the order service work with.

use std::time::Duration;

use sea_orm::DatabaseConnection;
use shop_platform::clock::Clock;
use shop_platform::gateway::GatewayClient;
use txn_sdk::TxnProducer;

pub(super) struct OrderContext {
    pub(super) db: DatabaseConnection,
    pub(super) clock: Clock,
    /// Some requests write through the producer although they publish nothing, because its transactions queue for
    /// SQLite's write lock. A write through `db` holds a connection while it polls for that lock, so a crowd of buyers
    /// would leave no connection for reads.
    ///
    /// A read that lets a handler drop its message uses the producer too, because `db` may lead to a demoted primary.
    pub(super) txn: TxnProducer<DatabaseConnection>,
    pub(super) gateway: GatewayClient,
    pub(super) close_after: Duration,
}
