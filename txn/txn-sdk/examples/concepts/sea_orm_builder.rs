//! The builders of sea-orm 2 take the SDK's transaction.
//!
//! ```text
//! order 7 is paid
//! ```

use anyhow::Result;
use mq_embedded::TestBroker;
use sea_orm::SqlxSqliteConnector;
use sqlx::SqlitePool;
use txn_sdk::{Message, TxnProducer};

#[allow(unreachable_pub, reason = "the macros of sea-orm need public items")]
mod payment {
    use sea_orm::entity::prelude::*;

    #[sea_orm::model]
    #[derive(Clone, Debug, PartialEq, Eq, DeriveEntityModel)]
    #[sea_orm(table_name = "payments")]
    pub struct Model {
        #[sea_orm(primary_key, auto_increment = false)]
        pub order_id: i64,
    }

    impl ActiveModelBehavior for ActiveModel {}
}

pub(crate) async fn run(broker: &TestBroker, pool: SqlitePool) -> Result<()> {
    let db = SqlxSqliteConnector::from_sqlx_sqlite_pool(pool);
    let txn = TxnProducer::connect(&broker.name_servers(), &db, "orders", ["ORDER_PAID"]).await?;
    let mut tx = txn.begin().await?;
    let payment = payment::ActiveModel::builder().set_order_id(7_i64).insert(&tx).await?;
    tx.publish(Message::json("ORDER_PAID", &payment.order_id))?;
    tx.commit().await?;
    println!("order {} is paid", payment.order_id);
    txn.shutdown().await;
    Ok(())
}
