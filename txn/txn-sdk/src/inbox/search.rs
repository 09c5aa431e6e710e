//! Finds a message in the inbox of a consumer that runs elsewhere, for a relay. The relay does not know how that consumer chooses its
//! keys, so it tries the message's identity and its key, and then searches by time.

use mq_client::InboxStatus;
use mq_protocol::{body::InboxQuery, ids::UnixMillis};

use super::key::{id_in, identity, stored_key, time_and_counter};
use crate::database::{DatabaseError, SdkPool, SqlExecutor, SqlTransactionPurpose};
use crate::schema;
use crate::tables::inbox::{self, SubscriptionId};

/// The rows that the search by time reads.
const MAX_SEARCHED_ROWS: u64 = 10_000;
/// The oldest rows that show whether a group uses business keys.
const SAMPLED_ROWS: u64 = 100;
/// How far a consumer's clock may be behind the broker's.
const CLOCK_MARGIN_MS: i64 = 10_000;

/// Returns `None` if the inbox has no row of the group and topic, because the consumer may use another database.
pub(crate) async fn search_inbox(pool: &SdkPool, query: &InboxQuery) -> Result<Option<InboxStatus>, DatabaseError> {
    schema::require_no_row_security(&mut pool.reader()).await?;
    let mut tx = pool.begin(SqlTransactionPurpose::Read).await?;
    let barrier = pool.fresh_barrier(&mut tx).await?;
    let status = search(&mut tx, query).await?;
    tx.rollback().await?;
    barrier.confirm().await?;
    Ok(status)
}

async fn search(tx: &mut dyn SqlExecutor, query: &InboxQuery) -> Result<Option<InboxStatus>, DatabaseError> {
    let InboxQuery { group, topic, tag, message_id, fingerprint, key, stored_at } = query;
    let subscription = SubscriptionId::of(group, topic);
    if !inbox::has_rows(tx, subscription).await? {
        return Ok(None);
    }
    let done = |key: &str, at| Some(InboxStatus::Done { key: key.to_owned(), at, effect: None });
    let identity = identity(message_id, *fingerprint);
    let scope = [group.as_str(), topic, tag];
    let own_key = stored_key(scope, &identity, time_and_counter(message_id));
    if let Some(row) = inbox::select_keys(tx, &own_key, &own_key).await?.pop() {
        return Ok(done(message_id, row.created));
    }
    let mut taken = None;
    if let Some(key) = key {
        let business_key = stored_key(scope, key, None);
        if let Some(row) = inbox::select_keys(tx, &business_key, &business_key).await?.pop() {
            let writer = String::from_utf8_lossy(row.message_id.as_deref().unwrap_or_default());
            if writer == identity {
                return Ok(done(key, row.created));
            }
            taken = Some(InboxStatus::KeyTaken { key: key.clone(), at: row.created, by: id_in(&writer) });
        }
    }
    let since = UnixMillis(stored_at.0.saturating_sub(CLOCK_MARGIN_MS));
    let found = inbox::find_identity(tx, subscription, &identity, since, MAX_SEARCHED_ROWS).await?;
    if let Some(at) = found.created {
        return Ok(done(message_id, at));
    }
    if taken.is_some() {
        return Ok(taken);
    }
    let oldest = inbox::find_identity(tx, subscription, &identity, UnixMillis(0), SAMPLED_ROWS).await?;
    if found.rows_with_business_keys + oldest.rows_with_business_keys > 0 {
        let reason = "no row of the message was found, but the group uses business keys, and another message may have taken its key";
        return Ok(Some(InboxStatus::Unknown { reason: reason.to_owned() }));
    }
    Ok(Some(InboxStatus::NotThere { key: message_id.clone() }))
}
