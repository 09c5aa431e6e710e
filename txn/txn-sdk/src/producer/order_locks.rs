//! Locks the order keys of a transaction's messages, so that each message can be [linked](crate::half::order) to its
//! predecessor. It also records that the group orders their topics with half messages, and not through the outbox.

use std::{collections::BTreeSet, time::Duration};

use super::publication::Publication;
use crate::database::{DatabaseError, Engine, SdkPool, SqlExecutor, SqlTransactionPurpose};
use crate::error::TxnError;
use crate::half::HalfSender;
use crate::half::order::{LastMessages, key_of};
use crate::tables::{direct_topic, order};

/// How long the first ordered message of a topic waits for writers of the outbox.
const CLAIM_LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// Locks the keys of the ordered publications, and starts to send their half messages. Publications of one key follow each
/// other as they do in the slice.
pub(super) async fn lock_and_send(
    tx: &mut dyn SqlExecutor,
    pool: &SdkPool,
    sender: &HalfSender,
    publications: &mut [Publication],
) -> Result<(), TxnError> {
    // The keys are sorted, so that two commits do not deadlock.
    let keys: BTreeSet<_> = publications.iter().flat_map(Publication::unlinked_messages).filter_map(key_of).collect();
    let group = sender.client.group();
    let keys = Vec::from_iter(keys);
    if pool.engine() == Engine::MySql && !keys.is_empty() {
        match Box::pin(order::create_missing(pool, group, &keys)).await {
            // Under SERIALIZABLE, the lock below would also lock the gap into which a claim inserts.
            Ok(unlisted_topics) => claim_topics(tx, pool, group, unlisted_topics).await?,
            Err(error) => tracing::debug!(%error, "the transaction creates the rows of its order keys itself"),
        }
    }
    let locked = order::lock(tx, group, &keys).await.map_err(TxnError::Database)?;
    claim_topics(tx, pool, group, locked.unlisted_topics).await?;
    let mut last_messages = LastMessages::default();
    for (key, row) in locked.rows {
        last_messages.add(key, row)?;
    }
    for publication in publications {
        let messages = publication.unlinked_messages().to_vec();
        if !messages.is_empty() {
            let set = last_messages.link_next(sender, publication.id(), messages).await?;
            publication.send_linked(set);
        }
    }
    Ok(())
}

async fn claim_topics(
    tx: &mut dyn SqlExecutor,
    pool: &SdkPool,
    group: &str,
    topics: BTreeSet<String>,
) -> Result<(), TxnError> {
    for topic in topics {
        if !Box::pin(claim_topic(tx, pool, group, &topic)).await.map_err(TxnError::Database)? {
            return Err(TxnError::TopicUsesOutbox { topic });
        }
    }
    Ok(())
}

/// Records that the group orders this topic with half messages. False: it uses the outbox for that.
async fn claim_topic(
    user_tx: &mut dyn SqlExecutor,
    pool: &SdkPool,
    group: &str,
    topic: &str,
) -> Result<bool, DatabaseError> {
    async fn claim(tx: &mut dyn SqlExecutor, group: &str, topic: &str) -> Result<bool, DatabaseError> {
        let used = direct_topic::select_use(tx, group, topic).await?;
        if used.is_listed || used.has_waiting_rows || used.has_published {
            return Ok(used.is_listed);
        }
        direct_topic::insert(tx, group, topic).await.map(|()| true)
    }
    if pool.engine() == Engine::Sqlite {
        return claim(user_tx, group, topic).await;
    }
    // In the user's transaction, the new row would make all other keys of the topic wait for that transaction.
    let mut tx = pool.with_lock_timeout(CLAIM_LOCK_TIMEOUT).begin(SqlTransactionPurpose::Write).await?;
    let is_claimed = claim(&mut tx, group, topic).await?;
    tx.commit().await?;
    Ok(is_claimed)
}
