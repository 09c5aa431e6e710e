//! `checkback_direct_topic`: the topics that a producer group orders with half messages. A direct message could overtake a
//! waiting row of its key, so the outbox rejects order keys for these topics.

use super::GroupId;
use crate::database::{DatabaseError, Query, SqlExecutor, Statement};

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
    let query = Query::new(Statement::SelectTopicUse).bind("group", group).bind("group_id", GroupId::of(group).0);
    let found = query.bind("topic", topic).run(tx).await?;
    Ok(OrderedTopicUse {
        is_listed: found.number("listed")? == Some(1),
        has_waiting_rows: found.number("waiting")? == Some(1),
        has_published: found.number("published")? == Some(1),
    })
}

pub(crate) async fn insert(tx: &mut dyn SqlExecutor, group: &str, topic: &str) -> Result<(), DatabaseError> {
    Query::new(Statement::InsertDirectTopic).bind("group", group).bind("topic", topic).run(tx).await.map(drop)
}

pub(crate) async fn delete(tx: &mut dyn SqlExecutor, group: &str, topic: &str) -> Result<(), DatabaseError> {
    Query::new(Statement::DeleteDirectTopic).bind("group", group).bind("topic", topic).run(tx).await.map(drop)
}
