//! The three ways to publish: `begin`, `begin_with`, and a transaction that the service began.

use anyhow::Result;
use mq_embedded::TestBroker;
use mq_test_support::{equal, eventually};
use sea_orm::SqlxSqliteConnector;
use sqlx::SqlitePool;
use tempfile::TempDir;
use txn_sdk::{CommitError, Database, DatabaseError, InDoubtError, Message, TxnError, TxnProducer};

use crate::{
    examples::published,
    producer::{LONG, sample},
};

/// One gift is in stock, and the wallet has a balance of 100.
const TABLES: &str = "CREATE TABLE orders (id INTEGER PRIMARY KEY, amount INTEGER);
                      CREATE TABLE payments (order_id INTEGER PRIMARY KEY);
                      CREATE TABLE gifts AS SELECT 1 AS stock;
                      CREATE TABLE wallet AS SELECT 100 AS balance";
const TAKE_GIFT: &str = "UPDATE gifts SET stock = stock - 1 WHERE stock > 0";

/// A service with a database and a broker of its own.
struct Shop<D: Database> {
    txn: TxnProducer<D>,
    db: D,
    pool: SqlitePool,
    topics: &'static [&'static str],
    broker: TestBroker,
    _directory: TempDir,
}

impl<D: Database> Shop<D> {
    async fn start(connect: fn(SqlitePool) -> D, topics: &'static [&'static str]) -> Result<Self> {
        let broker = TestBroker::start().await?;
        let directory = tempfile::tempdir()?;
        let pool = SqlitePool::connect(&format!("sqlite://{}/shop.db?mode=rwc", directory.path().display())).await?;
        sqlx::raw_sql(TABLES).execute(&pool).await?;
        let db = connect(pool.clone());
        let txn = TxnProducer::builder(broker.name_servers()).group("orders").database(db.clone());
        let txn = txn.topics(topics.iter().copied()).send_timeout(LONG).build().await?;
        Ok(Self { txn, db, pool, topics, broker, _directory: directory })
    }

    async fn paid_orders(&self) -> sqlx::Result<Vec<i64>> {
        sqlx::query_scalar("SELECT order_id FROM payments ORDER BY order_id").fetch_all(&self.pool).await
    }

    /// Asserts that the messages with these sorted keys arrive, and that the producer has committed no others.
    async fn assert_published(&self, expected: &[&str]) {
        let published = published(&self.broker.name_servers(), self.topics).await;
        eventually("the messages", async || equal(published.sorted_keys(), expected)).await;
        self.txn.shutdown().await;
        assert_eq!(sample(&self.txn.counters(), "txn_outcome_total", Some("committed")), expected.len() as u64);
    }
}

/// axum takes only handlers whose futures are `Send`.
fn require_send<F: Future + Send>(future: F) -> F {
    future
}

async fn place_order(txn: &TxnProducer<SqlitePool>, amount: i64) -> anyhow::Result<i64> {
    let mut tx = txn.begin().await?;
    let insert = sqlx::query_scalar("INSERT INTO orders (amount) VALUES (?) RETURNING id");
    let order: i64 = insert.bind(amount).fetch_one(&mut *tx).await?;
    if amount > 0 {
        tx.publish(Message::json("PAYMENT_DUE", &order).key(format!("order-{order}")))?;
    }
    tx.commit().await?;
    Ok(order)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transaction_decides_whether_to_publish_its_generated_id() -> Result<()> {
    let shop = Shop::start(|pool| pool, &["PAYMENT_DUE"]).await?;
    assert_eq!(require_send(place_order(&shop.txn, 0)).await?, 1);
    assert_eq!(place_order(&shop.txn, 30).await?, 2);
    shop.assert_published(&["order-2"]).await;
    Ok(())
}

mod with_sqlx {
    use sqlx::{Connection, Sqlite, SqlitePool, Transaction};
    use txn_sdk::{Message, TxnProducer};

    pub(super) async fn pay(db: &SqlitePool, txn: &TxnProducer<SqlitePool>, order: i64) -> anyhow::Result<()> {
        let mut tx = db.begin().await?;
        insert_payment(&mut tx, order).await?;
        txn.publish_in(&mut tx, Message::json("ORDER_PAID", &order).key(format!("order-{order}"))).await?;

        let mut savepoint = tx.begin().await?;
        txn.publish_in(&mut savepoint, Message::json("GIFT_DUE", &order).key(format!("gift-{order}"))).await?;
        if take_gift(&mut savepoint).await? {
            savepoint.commit().await?;
        } else {
            savepoint.rollback().await?; // cancels GIFT_DUE, and keeps ORDER_PAID
        }
        tx.commit().await?;
        Ok(())
    }

    async fn insert_payment(tx: &mut Transaction<'_, Sqlite>, order: i64) -> sqlx::Result<()> {
        sqlx::query("INSERT INTO payments VALUES (?)").bind(order).execute(&mut **tx).await.map(drop)
    }

    async fn take_gift(tx: &mut Transaction<'_, Sqlite>) -> sqlx::Result<bool> {
        Ok(sqlx::query(super::TAKE_GIFT).execute(&mut **tx).await?.rows_affected() == 1)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn own_sqlx_transaction_publishes_all_but_a_rolled_back_savepoint() -> Result<()> {
    let shop = Shop::start(|pool| pool, &["ORDER_PAID", "GIFT_DUE"]).await?;
    for order in [1, 2] {
        require_send(with_sqlx::pay(&shop.db, &shop.txn, order)).await?;
    }
    assert_eq!(shop.paid_orders().await?, [1, 2]);
    shop.assert_published(&["gift-1", "order-1", "order-2"]).await;
    Ok(())
}

mod with_sea_orm {
    use anyhow::Result;
    use sea_orm::{ConnectionTrait, DatabaseConnection, DbErr, Statement, TransactionTrait};
    use txn_sdk::{Message, TxnProducer};

    pub(super) async fn pay(db: &DatabaseConnection, txn: &TxnProducer<DatabaseConnection>, order: i64) -> Result<()> {
        let tx = db.begin().await?;
        insert_payment(&tx, order).await?;
        txn.publish_in(&tx, Message::json("ORDER_PAID", &order).key(format!("order-{order}"))).await?;

        let savepoint = tx.begin().await?;
        txn.publish_in(&savepoint, Message::json("GIFT_DUE", &order).key(format!("gift-{order}"))).await?;
        if take_gift(&savepoint).await? {
            savepoint.commit().await?;
        } else {
            savepoint.rollback().await?;
        }
        tx.commit().await?;
        Ok(())
    }

    async fn insert_payment(tx: &impl ConnectionTrait, order: i64) -> Result<(), DbErr> {
        let sql = "INSERT INTO payments VALUES (?)";
        tx.execute_raw(Statement::from_sql_and_values(tx.get_database_backend(), sql, [order.into()])).await.map(drop)
    }

    async fn take_gift(tx: &impl ConnectionTrait) -> Result<bool, DbErr> {
        Ok(tx.execute_unprepared(super::TAKE_GIFT).await?.rows_affected() == 1)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn own_sea_orm_transaction_publishes_all_but_a_rolled_back_savepoint() -> Result<()> {
    let shop = Shop::start(SqlxSqliteConnector::from_sqlx_sqlite_pool, &["ORDER_PAID", "GIFT_DUE"]).await?;
    for order in [1, 2] {
        Box::pin(require_send(with_sea_orm::pay(&shop.db, &shop.txn, order))).await?;
    }
    assert_eq!(shop.paid_orders().await?, [1, 2]);
    shop.assert_published(&["gift-1", "order-1", "order-2"]).await;
    Ok(())
}

#[derive(Debug, thiserror::Error)]
enum PayError {
    #[error("the balance is too low")]
    LowBalance,
    #[error(transparent)]
    Database(#[from] sqlx::Error),
    #[error(transparent)]
    NotPaid(#[from] TxnError),
    #[error(transparent)]
    MayBePaid(InDoubtError),
}

impl From<CommitError> for PayError {
    fn from(error: CommitError) -> Self {
        match error {
            CommitError::RolledBack(error) => Self::NotPaid(error),
            CommitError::InDoubt(error) => Self::MayBePaid(error),
        }
    }
}

async fn pay_from_wallet(txn: &TxnProducer<SqlitePool>, order: i64, amount: i64) -> Result<i64, PayError> {
    let mut tx = txn.begin_with(Message::json("ORDER_PAID", &order).key(format!("order-{order}"))).await?;
    sqlx::query("INSERT INTO payments VALUES (?)").bind(order).execute(&mut *tx).await?;
    let update = sqlx::query_scalar("UPDATE wallet SET balance = balance - ? RETURNING balance");
    let balance: i64 = update.bind(amount).fetch_one(&mut *tx).await?;
    if balance < 0 {
        return Err(PayError::LowBalance); // rolls back, and cancels ORDER_PAID
    }
    tx.commit().await?;
    Ok(balance)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn own_error_leaves_neither_rows_nor_message() -> Result<()> {
    let shop = Shop::start(|pool| pool, &["ORDER_PAID"]).await?;
    assert_eq!(require_send(pay_from_wallet(&shop.txn, 1, 70)).await?, 30);
    assert!(matches!(pay_from_wallet(&shop.txn, 2, 70).await, Err(PayError::LowBalance)));
    assert!(
        matches!(pay_from_wallet(&shop.txn, 1, 10).await, Err(PayError::Database(_))),
        "a retry does not pay twice"
    );
    assert_eq!(pay_from_wallet(&shop.txn, 3, 30).await?, 0);
    assert_eq!(shop.paid_orders().await?, [1, 3]);
    shop.assert_published(&["order-1", "order-3"]).await;
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commit_statement_leaves_the_transaction_in_doubt() -> Result<()> {
    let shop = Shop::start(|pool| pool, &["ORDER_PAID"]).await?;
    let mut tx = shop.txn.begin().await?;
    tx.publish(Message::json("ORDER_PAID", &1))?;
    sqlx::raw_sql("INSERT INTO payments VALUES (1); COMMIT").execute(&mut *tx).await?;
    let error = PayError::from(tx.commit().await.unwrap_err());
    assert!(
        matches!(error, PayError::MayBePaid(InDoubtError { cause: DatabaseError::TransactionEnded, .. })),
        "{error}"
    );
    assert_eq!(shop.paid_orders().await?, [1]);
    Ok(())
}

#[cfg(feature = "server-tests")]
mod smoke {
    use std::sync::Arc;

    use anyhow::Result;
    use mq_embedded::TestBroker;
    use sqlx::{PgConnection, PgPool};
    use txn_sdk::{Consumer, DeliveryResult, Inbox, Message, Msg, ReceivedMessage, Transaction, TxnProducer};

    use super::require_send;
    use crate::databases::{DatabaseEngine, ScratchDatabase};

    async fn record_payment(txn: &TxnProducer<PgPool>, connection: &mut PgConnection, order: i64) -> Result<()> {
        sqlx::query("INSERT INTO payments VALUES ($1)").bind(order).execute(&mut *connection).await?;
        txn.publish_in(connection, Message::json("ORDER_PAID", &order).key(format!("order-{order}"))).await?;
        Ok(())
    }

    async fn pay_in_request(txn: &TxnProducer<PgPool>, db: &PgPool, order: i64) -> Result<()> {
        let mut tx = db.begin().await?;
        record_payment(txn, &mut tx, order).await?;
        tx.commit().await?;
        Ok(())
    }

    async fn pay_in_handler(txn: &TxnProducer<PgPool>, tx: &mut Transaction<PgPool>, charged: Msg<i64>) -> Result<()> {
        record_payment(txn, tx, charged.body).await
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    #[ignore = "needs PostgreSQL"]
    async fn helper_on_a_connection_publishes_from_either_caller() -> Result<()> {
        let broker = TestBroker::start().await?;
        let database = ScratchDatabase::with_orders(DatabaseEngine::Postgres).await;
        database.run("CREATE TABLE payments (order_id BIGINT PRIMARY KEY)").await;
        let db = database.open::<PgPool>().await;
        let txn = Box::pin(TxnProducer::connect(&broker.name_servers(), &db, "orders", ["ORDER_PAID"])).await?;
        let consumer = Consumer::builder(broker.name_servers()).group("payments").inbox(Inbox::new(db.clone()));
        let consumer = consumer.with_state(Arc::new(txn.clone())).on("CARD_CHARGED", pay_in_handler);
        consumer.prepare().await?;

        Box::pin(require_send(pay_in_request(&txn, &db, 1))).await?;
        let charged = ReceivedMessage::undelivered(Message::json("CARD_CHARGED", &2));
        assert_eq!(consumer.deliver(charged).await, DeliveryResult::Done);

        let published = broker.published("ORDER_PAID").await?;
        let mut orders = published.iter().map(|message| message.json::<i64>()).collect::<Result<Vec<_>, _>>()?;
        orders.sort_unstable();
        assert_eq!(orders, [1, 2]);
        assert_eq!(database.count("SELECT count(*) FROM payments").await, 2);
        txn.shutdown().await;
        Ok(())
    }
}
