//! The SDK against enforcing servers over TLS, as users that have nothing but Pub or Sub.

use std::future::{pending, ready};

use anyhow::Result;
use mq_embedded::{Action, Cluster, ClusterOptions, UserTable, UserType};
use mq_test_support::{equal, eventually};
use sqlx::SqlitePool;
use tempfile::TempDir;
use txn_sdk::{
    BuildError, ConsumeError, Consumer, Credentials, Inbox, Message, Msg, SecurityOptions, TlsConnector, Transaction,
    TxnProducer, Verdict,
};

use crate::producer::LONG;

const SECRET: &str = "the-secret-of-this-test";

struct SecuredShop {
    cluster: Cluster,
    db: SqlitePool,
    _directory: TempDir,
}

impl SecuredShop {
    async fn start() -> Result<Self> {
        let mut users = UserTable::default();
        users.add_user("orders", SECRET, UserType::Normal)?;
        users.allow("orders", "Topic:ORDER_PAID", &[Action::Pub])?;
        users.add_user("packets", SECRET, UserType::Normal)?;
        users.allow("packets", "Topic:ORDER_PAID", &[Action::Sub])?;
        users.allow("packets", "Group:red-packets", &[Action::Sub])?;
        let cluster = Cluster::start(ClusterOptions { users: Some(users), ..ClusterOptions::fast() }).await?;
        let directory = tempfile::tempdir()?;
        let db = SqlitePool::connect(&format!("sqlite://{}/shop.db?mode=rwc", directory.path().display())).await?;
        sqlx::query("CREATE TABLE packets (order_id INTEGER)").execute(&db).await?;
        Ok(Self { cluster, db, _directory: directory })
    }

    fn tls(&self) -> SecurityOptions {
        SecurityOptions::default().tls(TlsConnector::from_ca_file(&self.cluster.ca_file()).unwrap())
    }

    fn user(&self, name: &str) -> SecurityOptions {
        self.tls().credentials(Credentials::new(name, SECRET))
    }

    async fn consume(&self, security: SecurityOptions, until: impl Future<Output = ()>) -> Result<(), ConsumeError> {
        let builder = Consumer::builder(self.cluster.name_servers()).security(security).group("red-packets");
        let consumer = builder.inbox(Inbox::new(self.db.clone())).on("ORDER_PAID", issue_packet);
        Box::pin(consumer.run_until(until)).await
    }

    async fn expect_packet(&self, order: i64) -> Result<()> {
        let is_issued = eventually("the packet", async || {
            let orders = sqlx::query_scalar::<_, i64>("SELECT order_id FROM packets").fetch_all(&self.db).await;
            equal(orders.unwrap_or_default(), [order])
        });
        Ok(self.consume(self.user("packets"), Box::pin(is_issued)).await?)
    }
}

async fn issue_packet(tx: &mut Transaction<SqlitePool>, paid: Msg<i64>) -> Result<()> {
    sqlx::query("INSERT INTO packets VALUES (?)").bind(paid.body).execute(&mut **tx).await?;
    Ok(())
}

#[tokio::test]
async fn committed_message_reaches_the_inbox_with_only_pub_and_sub() -> Result<()> {
    let shop = SecuredShop::start().await?;
    let name_servers = shop.cluster.name_servers();
    let ca_file = shop.cluster.ca_file();
    let db = &shop.db;
    let secret = SECRET;

    let tls = TlsConnector::from_ca_file(&ca_file)?;
    let security = SecurityOptions::default().credentials(Credentials::new("orders", secret)).tls(tls);
    let txn = TxnProducer::builder(name_servers).security(security).group("orders").database(db.clone());
    let txn = txn.topics(["ORDER_PAID"]).build().await?;

    let mut tx = txn.begin().await?;
    tx.publish(Message::json("ORDER_PAID", &7))?;
    tx.commit().await?;
    shop.expect_packet(7).await?;
    txn.shutdown().await;
    Ok(())
}

#[tokio::test]
async fn checkback_ends_a_transaction_of_a_user_with_only_pub() -> Result<()> {
    let shop = SecuredShop::start().await?;
    let builder = TxnProducer::builder(shop.cluster.name_servers()).security(shop.user("orders")).group("orders");
    let txn = builder.topics(["ORDER_PAID"]).send_timeout(LONG).checker(|_| ready(Verdict::Commit)).build().await?;
    txn.begin_with(Message::json("ORDER_PAID", &7)).await?.leave_to_checkback();
    shop.expect_packet(7).await
}

#[tokio::test]
async fn wrong_configuration_fails_the_start_with_its_cause() -> Result<()> {
    let shop = SecuredShop::start().await?;
    let other = SecuredShop::start().await?;
    for (security, cause) in [
        (shop.tls().credentials(Credentials::new("orders", "guess")), "authentication failed"),
        (shop.tls(), "not signed"),
        (other.user("orders"), "unknown CA"),
    ] {
        let builder = TxnProducer::builder(shop.cluster.name_servers()).security(security.clone()).group("orders");
        let built = builder.topics(["ORDER_PAID"]).database(shop.db.clone()).build().await;
        let Err(BuildError::Client(built)) = built else { panic!("the producer is not denied: {cause}") };
        let Err(ConsumeError::Client(started)) = shop.consume(security, pending()).await else { panic!("{cause}") };
        for error in [built, started] {
            assert!(error.is_denied() && error.to_string().contains(cause), "{cause} in: {error}");
        }
    }
    Ok(())
}
