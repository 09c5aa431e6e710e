//! Exemptions from the horizon. While a born time has one, its inbox rows stay, so a missing row proves that a message is new.
//!
//! An exemption is a row of `checkback_inbox` whose `created_ms` is the number of the day on which it ends. So it comes
//! before all other rows, and a cleaner of 0.1.0, which ignores exemptions, deletes it before the rows that it protects.

use mq_protocol::ids::UnixMillis;

use super::expiry::STEP_ROWS;
use super::inbox::{self, SubscriptionId};
use crate::database::{DatabaseError, Query, SdkPool, SqlExecutor, Statement, WRITE_SERVER_TIMEOUT};

const DAY_MS: i64 = 86_400_000;
/// Every exemption has a `created_ms` below this.
pub(crate) const END_OF_EXEMPTIONS: UnixMillis = UnixMillis(1_000_000);

/// The statement files compute the same key. That of a message has 15 bytes, or begins with 0xFF.
fn row_key(subscription: SubscriptionId, born: UnixMillis) -> Vec<u8> {
    format!("checkback_exemption_{}_{}", subscription.0, born.0).into_bytes()
}

fn slices(keys: &[Vec<u8>]) -> Vec<&[u8]> {
    keys.iter().map(Vec::as_slice).collect()
}

pub(crate) async fn is_exempt(
    tx: &mut dyn SqlExecutor,
    subscription: SubscriptionId,
    born: UnixMillis,
    now: UnixMillis,
) -> Result<bool, DatabaseError> {
    let key = row_key(subscription, born);
    let rows = inbox::select_keys(tx, &key, &key).await?;
    Ok(rows.first().is_some_and(|row| row.created.0 > now.0 / DAY_MS))
}

/// Exempts these born times until at least `until`. A time before the horizon gets no new exemption: its rows may be gone.
///
/// A new exemption has the day 0, so it keeps rows but admits no message. It gets its day only if the horizon has not passed
/// it after that commit. A cleaner that raises the horizon later sees the exemption when it deletes.
pub(crate) async fn grant(
    pool: &SdkPool,
    subscription: SubscriptionId,
    times: &[UnixMillis],
    until: UnixMillis,
) -> Result<(), DatabaseError> {
    let horizon = inbox::select_horizon(&mut pool.reader(), subscription, UnixMillis(i64::MAX)).await?;
    let day = (until.0 / DAY_MS + 1).min(END_OF_EXEMPTIONS.0 - 1);
    for step in times.chunks(STEP_ROWS as usize) {
        let remembered = Vec::from_iter(step.iter().copied().filter(|born| Some(*born) >= horizon));
        if !remembered.is_empty() {
            insert(&mut pool.writer(), subscription, &remembered).await?;
        }
        let keys = Vec::from_iter(step.iter().map(|born| row_key(subscription, *born)));
        let query = Query::new(Statement::ExtendInboxExemptions).bind("row_key", slices(&keys)).bind("day", day);
        query.bind("subscription_id", subscription.0).run(&mut pool.writer()).await?;
    }
    Ok(())
}

async fn insert(
    tx: &mut dyn SqlExecutor,
    subscription: SubscriptionId,
    times: &[UnixMillis],
) -> Result<(), DatabaseError> {
    let keys = Vec::from_iter(times.iter().map(|born| row_key(subscription, *born)));
    let nulls: Vec<Option<&[u8]>> = vec![None; times.len()];
    let query = Query::new(Statement::InsertInboxRows)
        .bind("timeout_ms", WRITE_SERVER_TIMEOUT.as_millis() as i64)
        .bind("subscription_id", vec![subscription.0; times.len()])
        .bind("now_ms", 0_i64)
        .bind("born_ms", Vec::from_iter(times.iter().map(|born| born.0)))
        .bind("row_key", slices(&keys))
        .bind("message_id", nulls.clone())
        .bind("earlier_key", nulls);
    query.run(tx).await?;
    Ok(())
}

/// Deletes the exemptions that ended at least a day ago. So no running delivery relies on one, whatever its snapshot shows.
pub(crate) async fn delete_ended(
    pool: &SdkPool,
    subscription: SubscriptionId,
    now: UnixMillis,
) -> Result<(), DatabaseError> {
    let today = now.0 / DAY_MS;
    loop {
        let ended = inbox::select_newest(&mut pool.reader(), subscription, UnixMillis(today), STEP_ROWS).await?;
        if ended.is_empty() {
            return Ok(());
        }
        let keys = Vec::from_iter(ended.iter().map(|row| row_key(subscription, row.born)));
        let query = Query::new(Statement::DeleteInboxExemptions).bind("row_key", slices(&keys)).bind("day", today);
        let deleted = query.run(&mut pool.writer()).await?.rows_affected;
        if deleted < STEP_ROWS {
            return Ok(());
        }
    }
}
