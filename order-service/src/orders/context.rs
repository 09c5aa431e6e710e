//! What the requests and the consumers of the order service work with.

use std::time::Duration;

use sea_orm::DatabaseConnection;
use shop_platform::clock::Clock;
use shop_platform::gateway::GatewayClient;
use shop_platform::keyed_lock::KeyedLock;
use txn_sdk::TxnProducer;

pub(super) struct OrderContext {
    pub(super) db: DatabaseConnection,
    pub(super) clock: Clock,
    /// Some requests write through the producer although they publish nothing, because its transactions queue for
    /// SQLite's write lock. A write through `db` holds a connection while it polls for that lock, so a crowd of buyers
    /// would leave no connection for reads.
    ///
    /// A read uses the producer too, and ends with `rollback_and_confirm`, if the shop then calls the gateway, reports a
    /// success or drops a message. `db` may lead to a demoted primary, which lacks new rows and shows lost ones.
    pub(super) txn: TxnProducer<DatabaseConnection>,
    pub(super) gateway: GatewayClient,
    pub(super) close_after: Duration,
    pub(super) return_hosts: Vec<String>,
    /// Runs a user's requests to pay one order one at a time.
    pub(super) payment_locks: KeyedLock,
}
