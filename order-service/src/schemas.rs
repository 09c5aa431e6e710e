//! The migrations and tables of each service. The SQL is in the directory `migrations/`.
//! A service that uses the SDK has the SDK's tables among its migrations, so that one command creates all.

use clap::ValueEnum;
use shop_platform::refund_flags;
use shop_platform::schema::{Migration, REVOCATION, Schema};
use txn_sdk::migrations as sdk;

const MARKERS: (&str, &str) = ("checkback_marker", "state");
const OUTBOX: (&str, &str) = ("checkback_outbox", "topic");
const REFUND_FLAGS: (&str, &str) = ("refund_flags", "order_id");
const INBOX: (&str, &str) = ("checkback_inbox", "created_ms");

pub static ORDERS: Schema = Schema {
    service: "orders",
    migrations: &[
        Migration::Sql(include_str!("../migrations/orders/0001_tables.sql")),
        Migration::Sdk(sdk::V1),
        Migration::Sdk(sdk::V2),
    ],
    tables: &[
        ("users", "id"),
        ("products", "id"),
        ("coupons", "id"),
        ("orders", "id"),
        ("order_items", "order_id"),
        ("idempotency_keys", "user_id"),
        ("payments", "id"),
        ("reconciliation_cursor", "id"),
        ("sales", "id"),
        ("checkback_order", "updated_hour"),
        ("checkback_direct_topic", "topic"),
        ("top_ups", "sale_id"),
        ("purchases", "id"),
        MARKERS,
        OUTBOX,
        INBOX,
    ],
};

pub static RED_PACKETS: Schema = Schema {
    service: "red-packets",
    migrations: &[
        Migration::Sql(include_str!("../migrations/red-packets/0001_tables.sql")),
        refund_flags::MIGRATION,
        Migration::Sdk(sdk::V1),
        Migration::Sdk(sdk::V2),
    ],
    tables: &[("red_packets", "id"), ("wallet_entries", "user_id"), REFUND_FLAGS, MARKERS, OUTBOX, INBOX],
};

pub static LOGISTICS: Schema = Schema {
    service: "logistics",
    migrations: &[
        Migration::Sql(include_str!("../migrations/logistics/0001_tables.sql")),
        refund_flags::MIGRATION,
        Migration::Sdk(sdk::V1),
        Migration::Sdk(sdk::V2),
    ],
    tables: &[("shipments", "order_id"), REFUND_FLAGS, MARKERS, OUTBOX, INBOX],
};

pub static NOTIFICATIONS: Schema = Schema {
    service: "notifications",
    migrations: &[
        Migration::Sql(include_str!("../migrations/notifications/0001_tables.sql")),
        refund_flags::MIGRATION,
        REVOCATION,
    ],
    tables: &[("notices", "notice_key"), REFUND_FLAGS],
};

pub static POINTS: Schema = Schema {
    service: "points",
    migrations: &[
        Migration::Sql(include_str!("../migrations/points/0001_tables.sql")),
        refund_flags::MIGRATION,
        Migration::Sdk(sdk::V1),
        Migration::Sdk(sdk::V2),
    ],
    tables: &[("points_entries", "order_id"), REFUND_FLAGS, INBOX],
};

/// A service that has a database.
#[derive(Clone, Copy, Debug, ValueEnum)]
pub enum ServiceName {
    Orders,
    RedPackets,
    Logistics,
    Notifications,
    Points,
    Analytics,
}

impl ServiceName {
    pub fn schema(self) -> &'static Schema {
        match self {
            ServiceName::Orders => &ORDERS,
            ServiceName::RedPackets => &RED_PACKETS,
            ServiceName::Logistics => &LOGISTICS,
            ServiceName::Notifications => &NOTIFICATIONS,
            ServiceName::Points => &POINTS,
            ServiceName::Analytics => &shop_analytics::SCHEMA,
        }
    }
}
