//! Topics and consumer groups that were created, changed and deleted.

use anyhow::{Result, ensure};
use mq_admin::TopicSettings;
use mq_lab::group::ReplicaGroup;
use mq_protocol::body::{self, SubscriptionGroupConfig, perm};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use serde_json::Value;

use super::{StateCheckFn, admin, call, has_exactly, new_topic, send};

/// Reads a table from the master itself.
fn table(group: &ReplicaGroup, code: i32, key: &str) -> Result<Value> {
    let mut response: Value = body::from_json("table", &call(group, Command::request(code))?.body)?;
    Ok(response[key].take())
}

pub(super) fn topics(group: &ReplicaGroup, name: &str) -> Result<StateCheckFn> {
    let created = new_topic(group, "created", name)?;
    let changed = new_topic(group, "changed", name)?;
    let deleted = new_topic(group, "deleted", name)?;
    let recreated = new_topic(group, "recreated", name)?;
    send(group, &deleted, "gone")?;
    send(group, &recreated, "gone")?;
    admin(group, async |admin| {
        admin.create_topic(&changed, TopicSettings { perm: perm::READ, ..TopicSettings::with_queues(5) }).await?;
        admin.delete_topic(&deleted).await?;
        Ok(admin.delete_topic(&recreated).await?)
    })?;
    new_topic(group, "recreated", name)?;
    send(group, &recreated, "new")?;
    Ok(Box::new(move |group| {
        let table = table(group, request::GET_ALL_TOPIC_CONFIG, "topicConfigTable")?;
        let settings = |topic: &str| (table[topic]["readQueueNums"].as_u64(), table[topic]["perm"].as_u64());
        assert_eq!(settings(&created), (Some(1), Some(perm::READ_WRITE.into())));
        assert_eq!(settings(&changed), (Some(5), Some(perm::READ.into())));
        assert_eq!(settings(&deleted), (None, None));
        let routed = admin(group, async |admin| Ok(admin.user_topics().await?))?;
        ensure!(routed.contains(&created) && !routed.contains(&deleted), "the name servers have {routed:?}");
        has_exactly(group, &recreated, &["new"])
    }))
}

pub(super) fn groups(group: &ReplicaGroup, name: &str) -> Result<StateCheckFn> {
    let [created, changed, deleted] = ["created", "changed", "deleted"].map(|kind| format!("{kind}-{name}"));
    admin(group, async |admin| {
        for (name, retry_max_times) in [(&created, 3), (&changed, 3), (&deleted, 3), (&changed, 7)] {
            admin
                .put_group(&SubscriptionGroupConfig { group_name: name.clone(), retry_max_times, ..Default::default() })
                .await?;
        }
        Ok(admin.delete_group(&deleted).await?)
    })?;
    Ok(Box::new(move |group| {
        let table = table(group, request::GET_ALL_SUBSCRIPTIONGROUP_CONFIG, "subscriptionGroupTable")?;
        let retries = [&created, &changed, &deleted].map(|name| table[name]["retryMaxTimes"].as_u64());
        assert_eq!(retries, [Some(3), Some(7), None]);
        Ok(())
    }))
}
