//! Transactions that a service begins and ends itself, with sqlx or with sea-orm.
//! One trait covers both libraries, so that a test is written once.

use sea_orm::{ConnectionTrait, DatabaseConnection, DatabaseTransaction, TransactionTrait};
use txn_sdk::{Message, MessageSet, PublishReceipt, TxnError, TxnProducer};

use crate::databases::TestDatabase;

/// How a caller ends its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransactionEnd {
    Commit,
    Rollback,
    Drop,
}

pub(crate) trait CallerDatabase: TestDatabase {
    type CallerTx: CallerTransaction<Self>;

    async fn begin_as_caller(&self) -> Self::CallerTx;
}

pub(crate) trait CallerTransaction<D: TestDatabase> {
    async fn run(&mut self, sql: &'static str) -> Result<(), String>;
    async fn publish(
        &mut self,
        txn: &TxnProducer<D>,
        messages: impl Into<MessageSet>,
    ) -> Result<PublishReceipt, TxnError>;
    async fn end(self, end: TransactionEnd) -> Result<(), String>;
}

/// Runs `sql`, publishes, and shuts the producer down before the transaction ends. So only a checkback can settle the messages.
pub(crate) async fn leave_to_checkback<D: CallerDatabase>(
    pool: &D,
    txn: TxnProducer<D>,
    sql: &'static str,
    messages: impl Into<MessageSet>,
    end: TransactionEnd,
) {
    let mut tx = pool.begin_as_caller().await;
    tx.run(sql).await.unwrap();
    tx.publish(&txn, messages).await.unwrap();
    txn.shutdown().await;
    tx.end(end).await.unwrap();
}

/// A pool of sqlx. Unlike sea-orm, it hands out connections that have no transaction.
pub(crate) trait SqlxPool: TestDatabase {
    async fn publish_without_transaction(
        &self,
        txn: &TxnProducer<Self>,
        message: Message,
    ) -> Result<PublishReceipt, TxnError>;
}

macro_rules! sqlx_caller {
    ($driver:ty) => {
        impl CallerDatabase for sqlx::Pool<$driver> {
            type CallerTx = sqlx::Transaction<'static, $driver>;

            async fn begin_as_caller(&self) -> Self::CallerTx {
                self.begin().await.unwrap()
            }
        }

        impl CallerTransaction<sqlx::Pool<$driver>> for sqlx::Transaction<'static, $driver> {
            async fn run(&mut self, sql: &'static str) -> Result<(), String> {
                <sqlx::Pool<$driver> as TestDatabase>::run(self, sql).await.map_err(|error| error.to_string())
            }

            async fn publish(
                &mut self,
                txn: &TxnProducer<sqlx::Pool<$driver>>,
                messages: impl Into<MessageSet>,
            ) -> Result<PublishReceipt, TxnError> {
                txn.publish_in(self, messages).await
            }

            async fn end(self, end: TransactionEnd) -> Result<(), String> {
                match end {
                    TransactionEnd::Commit => self.commit().await.map_err(|error| error.to_string()),
                    TransactionEnd::Rollback => self.rollback().await.map_err(|error| error.to_string()),
                    TransactionEnd::Drop => Ok(()),
                }
            }
        }

        impl SqlxPool for sqlx::Pool<$driver> {
            async fn publish_without_transaction(
                &self,
                txn: &TxnProducer<Self>,
                message: Message,
            ) -> Result<PublishReceipt, TxnError> {
                let mut connection = self.acquire().await.unwrap();
                txn.publish_in(&mut connection, message).await
            }
        }
    };
}
sqlx_caller!(sqlx::Sqlite);
#[cfg(feature = "server-tests")]
sqlx_caller!(sqlx::MySql);
#[cfg(feature = "server-tests")]
sqlx_caller!(sqlx::Postgres);

impl CallerDatabase for DatabaseConnection {
    type CallerTx = DatabaseTransaction;

    async fn begin_as_caller(&self) -> DatabaseTransaction {
        TransactionTrait::begin(self).await.unwrap()
    }
}

impl CallerTransaction<DatabaseConnection> for DatabaseTransaction {
    async fn run(&mut self, sql: &'static str) -> Result<(), String> {
        self.execute_unprepared(sql).await.map(drop).map_err(|error| error.to_string())
    }

    async fn publish(
        &mut self,
        txn: &TxnProducer<DatabaseConnection>,
        messages: impl Into<MessageSet>,
    ) -> Result<PublishReceipt, TxnError> {
        txn.publish_in(&*self, messages).await
    }

    async fn end(self, end: TransactionEnd) -> Result<(), String> {
        match end {
            TransactionEnd::Commit => self.commit().await.map_err(|error| error.to_string()),
            TransactionEnd::Rollback => self.rollback().await.map_err(|error| error.to_string()),
            TransactionEnd::Drop => Ok(()),
        }
    }
}
