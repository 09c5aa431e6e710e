//! What the callers of the service do: each way to publish, and each way to end a transaction. It uses the SDK as an
//! application does.

use mq_client::Message;
use txn_sdk::{CommitError, TxnError, simulation};

use super::broker::TOPIC;
use super::database::{Database, execute, insert, insert_message, lose_transaction};
use super::features::DELAY;
use super::simulator::Producer;

/// The relay sends a row of this size in a set of its own.
const LARGE_BODY_BYTES: usize = 65 << 10;

/// What a caller does in its transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TransactionScenario {
    /// Pays in a transaction from `begin_with`, as the next four do.
    Pays,
    /// Pays with several messages under one verdict.
    PaysInParts,
    /// Writes its row, and then drops the transaction.
    Declines,
    /// The database rolls the transaction back, and the caller hides that with a new one.
    BeginsAnew,
    /// Pays with a message that is delivered a while after the commit.
    PaysLater,
    /// Publishes twice in a transaction from `begin`, each time after a row.
    PublishesTwice,
    /// Publishes in a transaction from `begin`, and rolls back before the half message is stored.
    PublishesAndDeclines,
    /// Publishes in a transaction from `begin`. The database rolls it back, and the caller ignores that and commits.
    LosesTransaction,
    /// Publishes in a transaction of its own. If that fails, it writes no row and commits nevertheless.
    CallerCommits,
    /// Publishes in a transaction of its own, and rolls back.
    CallerRollsBack,
    /// Publishes twice in a transaction of its own, undoes the first time with a savepoint, and commits.
    CallerUndoesSavepoint,
    /// Inserts an ordered row into the outbox without the SDK. Its body is padded with zeros, so that it joins no set.
    InsertsLargeRow,
}

/// What a caller reports if its order is not committed.
pub(crate) enum OrderFailure {
    RolledBack(String),
    InDoubt,
}

impl From<String> for OrderFailure {
    fn from(reason: String) -> Self {
        Self::RolledBack(reason)
    }
}

impl From<TxnError> for OrderFailure {
    fn from(error: TxnError) -> Self {
        Self::RolledBack(error.to_string())
    }
}

impl From<CommitError> for OrderFailure {
    fn from(error: CommitError) -> Self {
        match error {
            CommitError::RolledBack(error) => error.into(),
            CommitError::InDoubt(_) => Self::InDoubt,
        }
    }
}

type OrderResult = Result<(), OrderFailure>;

fn declined() -> OrderResult {
    Err(OrderFailure::RolledBack("declined".to_owned()))
}

/// Returns the order key of a row's message. The name of an order lists one letter for each of its messages after an `@`,
/// so `order@xyx#2` has the key `y`. A row without a number has the first key.
pub(crate) fn order_key(row: &str) -> Option<char> {
    let (_, keys) = row.split_once('@')?;
    let number: usize = keys.split_once('#').and_then(|(_, number)| number.parse().ok()).unwrap_or(1);
    keys.chars().nth(number - 1)
}

impl TransactionScenario {
    /// The keys of the rows that it means to commit. Each row has a message with the same key.
    pub(crate) fn keys(self, order: &str) -> Vec<String> {
        let parts = |count: u32| (1..=count).map(|part| format!("{order}#{part}")).collect();
        match self {
            Self::PaysInParts => parts(3),
            Self::PublishesTwice => parts(2),
            _ => vec![order.to_owned()],
        }
    }

    fn message(self, key: &str) -> Message {
        let message = Message::new(TOPIC, format!("{key:?}")).key(key);
        if let Some(order_key) = order_key(key) {
            return message.in_commit_order(order_key.to_string());
        }
        if self == Self::PaysLater { message.delay_from_commit(DELAY) } else { message }
    }

    /// Places the order. `database` is the service's own pool.
    pub(crate) async fn play(self, producer: Producer, database: Database, order: String) -> OrderResult {
        match self {
            Self::Pays | Self::PaysInParts | Self::Declines | Self::BeginsAnew | Self::PaysLater => {
                self.with_begin_with(&producer, &order).await
            }
            Self::PublishesTwice | Self::PublishesAndDeclines | Self::LosesTransaction => {
                self.with_begin(&producer, &order).await
            }
            Self::CallerCommits | Self::CallerRollsBack | Self::CallerUndoesSavepoint => {
                self.with_own_transaction(&producer, &database, &order).await
            }
            Self::InsertsLargeRow => insert_large_row(&database, &order).await,
        }
    }

    async fn with_begin_with(self, producer: &Producer, order: &str) -> OrderResult {
        let keys = self.keys(order);
        let messages: Vec<_> = keys.iter().map(|key| self.message(key)).collect();
        let mut tx = producer.begin_with(messages).await?;
        if self == Self::BeginsAnew {
            lose_transaction(&mut tx).await;
            execute(&mut tx, "BEGIN IMMEDIATE").await?;
        }
        for key in &keys {
            insert(&mut tx, key).await?;
        }
        if self == Self::Declines {
            return declined();
        }
        tx.commit().await?;
        Ok(())
    }

    async fn with_begin(self, producer: &Producer, order: &str) -> OrderResult {
        let mut tx = producer.begin().await?;
        for key in self.keys(order) {
            insert(&mut tx, &key).await?;
            tx.publish(self.message(&key))?;
        }
        if self == Self::PublishesAndDeclines {
            tx.rollback().await;
            return declined();
        }
        if self == Self::LosesTransaction {
            lose_transaction(&mut tx).await;
        }
        tx.commit().await?;
        Ok(())
    }

    async fn with_own_transaction(self, producer: &Producer, database: &Database, order: &str) -> OrderResult {
        let mut tx = simulation::begin(database, None).await.map_err(|error| error.to_string())?;
        if self == Self::CallerUndoesSavepoint {
            let undone = format!("{order}#undone");
            execute(&mut tx, "SAVEPOINT undone").await?;
            insert(&mut tx, &undone).await?;
            producer.publish_in(&mut tx, self.message(&undone)).await?;
            execute(&mut tx, "ROLLBACK TO undone").await?;
        }
        let published = producer.publish_in(&mut tx, self.message(order)).await;
        if published.is_ok() {
            insert(&mut tx, order).await?;
        }
        if self == Self::CallerRollsBack {
            return declined();
        }
        tx.commit().await.map_err(|_| OrderFailure::InDoubt)?;
        published?;
        Ok(())
    }
}

async fn insert_large_row(database: &Database, order: &str) -> OrderResult {
    let text = format!("{order:?}");
    let mut body = vec![0; LARGE_BODY_BYTES];
    body[..text.len()].copy_from_slice(text.as_bytes());
    let mut tx = simulation::begin(database, None).await?;
    insert(&mut tx, order).await?;
    insert_message(&mut tx, order, order_key(order).expect("the order names a key"), body).await?;
    tx.commit().await?;
    Ok(())
}
