//! `checkback_direct_topic`: the topics that a producer group orders with half messages. A direct message could overtake a
//! waiting row of its key, so the outbox rejects order keys for these topics.

use super::GroupId;
use crate::database::{DatabaseError, Query, SqlExecutor};

/// What the database shows of a group's ordered messages to a topic.
#[derive(Clone, Copy, Debug)]
pub(crate) struct OrderedTopicUse {
    pub(crate) is_listed: bool,
    /// Ordered rows wait in the outbox.
    pub(crate) has_waiting_rows: bool,
    /// An ordered message was published within the retention, in either way.
    pub(crate) has_published: bool,
}

pub(crate) async fn select_use(
    tx: &mut dyn SqlExecutor,
    group: &str,
    topic: &str,
) -> Result<OrderedTopicUse, DatabaseError> {
    let engine = tx.engine();
    let is_topic =
        format!("producer_group = {} AND topic = {}", engine.text_literal(group), engine.text_literal(topic));
    let exists = |rows: String| engine.to_number(&format!("CASE WHEN EXISTS (SELECT 1 FROM {rows}) THEN 1 ELSE 0 END"));
    let sql = format!(
        "SELECT {} AS listed, {} AS waiting, {} AS published",
        exists(format!("checkback_direct_topic WHERE {is_topic}")),
        exists(format!("checkback_outbox WHERE {is_topic} AND order_key IS NOT NULL")),
        exists(format!(
            "checkback_order WHERE group_id = {} AND topic = {} AND length(last_tx_id) > 0",
            GroupId::of(group).0,
            engine.bytes_literal(topic)
        )),
    );
    let found = tx.run_script(sql).await?;
    Ok(OrderedTopicUse {
        is_listed: found.number("listed")? == Some(1),
        has_waiting_rows: found.number("waiting")? == Some(1),
        has_published: found.number("published")? == Some(1),
    })
}

pub(crate) async fn insert(tx: &mut dyn SqlExecutor, group: &str, topic: &str) -> Result<(), DatabaseError> {
    let skip = tx.engine().on_conflict_skip("producer_group, topic");
    let sql = format!("INSERT INTO checkback_direct_topic (producer_group, topic) VALUES (?, ?) {skip}");
    Query::new(sql).text(group).text(topic).insert(tx).await.map(drop)
}

pub(crate) async fn delete(tx: &mut dyn SqlExecutor, group: &str, topic: &str) -> Result<(), DatabaseError> {
    let sql = "DELETE FROM checkback_direct_topic WHERE producer_group = ? AND topic = ?";
    Query::new(sql).text(group).text(topic).run(tx).await.map(drop)
}
