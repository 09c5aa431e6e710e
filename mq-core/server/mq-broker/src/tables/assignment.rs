//! Computes which queues a consumer gets when the broker assigns them. Keeps which groups pop instead of pulling, in
//! `config/messageRequestMode.json`. The shares come from pure functions.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use mq_protocol::body::{AssignedQueue, MessageQueue, RequestModeSetting};
use serde::{Deserialize, Serialize};

use crate::config::BrokerConfig;
use crate::tables::config_file::ConfigSaveError;
use crate::tables::durable_table::{DurableTable, ObservableTable, TableContents};
use crate::tables::table_file::TableFile;

/// Limit of the modes in a broker, because every change writes the whole file.
const MAX_MODES: usize = 100_000;
const ALL_QUEUES: i32 = -1;

/// How queues are distributed among the members of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AssignmentStrategy {
    /// Neighbouring queues.
    Average,
    /// Every nth queue.
    AverageByCircle,
}

impl AssignmentStrategy {
    pub(crate) fn named(name: &str) -> Option<Self> {
        match name {
            "AVG" => Some(Self::Average),
            "AVG_BY_CIRCLE" => Some(Self::AverageByCircle),
            _ => None,
        }
    }

    fn share<T: Clone>(self, queues: &[T], index: usize, members: usize) -> Vec<T> {
        match self {
            Self::Average => {
                let each = queues.len() / members;
                let more = queues.len() % members;
                let first = index * each + index.min(more);
                queues[first..][..each + usize::from(index < more)].to_vec()
            }
            Self::AverageByCircle => queues.iter().skip(index).step_by(members).cloned().collect(),
        }
    }
}

/// Returns the queues that `client` pulls, or none if it is not a member.
pub(crate) fn to_pull(
    strategy: AssignmentStrategy,
    queues: &BTreeSet<MessageQueue>,
    members: &BTreeSet<String>,
    client: &str,
) -> Vec<AssignedQueue> {
    let queues: Vec<&MessageQueue> = queues.iter().collect();
    let Some(index) = members.iter().position(|member| member == client) else { return Vec::new() };
    strategy.share(&queues, index, members.len()).into_iter().map(AssignedQueue::from).collect()
}

/// Returns the queues that `client` pops: all queues, or its own share and those of the next `shared` members.
pub(crate) fn to_pop(
    strategy: AssignmentStrategy,
    queues: &BTreeSet<MessageQueue>,
    members: &BTreeSet<String>,
    client: &str,
    shared: i32,
) -> Vec<AssignedQueue> {
    let shared = usize::try_from(shared).unwrap_or(0);
    if shared == 0 || shared + 1 >= members.len() {
        let whole = |queue: &MessageQueue| AssignedQueue { queue_id: ALL_QUEUES, ..AssignedQueue::from(queue) };
        return queues.iter().map(whole).collect::<BTreeSet<_>>().into_iter().collect();
    }
    let queues: Vec<&MessageQueue> = queues.iter().collect();
    let Some(index) = members.iter().position(|member| member == client) else { return Vec::new() };
    if members.len() > queues.len() {
        // With more members than queues, several members share one.
        return queues.get(index % queues.len().max(1)).map(|queue| AssignedQueue::from(*queue)).into_iter().collect();
    }
    let sharing = (index..=index + shared).map(|member| member % members.len());
    sharing.flat_map(|member| strategy.share(&queues, member, members.len())).map(AssignedQueue::from).collect()
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum SetRequestModeError {
    #[error("the broker keeps {MAX_MODES} request modes, its limit")]
    TooMany,
    #[error(transparent)]
    Save(#[from] Arc<ConfigSaveError>),
}

/// Modes by topic, then by group.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct MessageRequestModeMap {
    message_request_mode_map: BTreeMap<String, BTreeMap<String, RequestModeSetting>>,
}

impl MessageRequestModeMap {
    /// Keeps the modes for whose topic and group `is_kept` returns true.
    pub(crate) fn retain(&mut self, is_kept: impl Fn(&str, &str) -> bool) {
        self.message_request_mode_map.retain(|topic, groups| {
            groups.retain(|group, _| is_kept(topic, group));
            !groups.is_empty()
        });
    }

    fn set(&mut self, mode: RequestModeSetting) -> Result<(), SetRequestModeError> {
        let topic = mode.topic.clone();
        let group = mode.consumer_group.clone();
        let is_known = self.message_request_mode_map.get(&topic).is_some_and(|groups| groups.contains_key(&group));
        let count = self.message_request_mode_map.values().map(BTreeMap::len).sum::<usize>();
        if !is_known && count >= MAX_MODES {
            return Err(SetRequestModeError::TooMany);
        }
        self.message_request_mode_map.entry(topic).or_default().insert(group, mode);
        Ok(())
    }
}

impl TableContents for MessageRequestModeMap {
    fn file_form(&self) -> impl Serialize {
        self
    }
}

pub(crate) struct MessageRequestModeTable {
    modes: DurableTable<MessageRequestModeMap>,
}

impl MessageRequestModeTable {
    pub(crate) fn open(config: &BrokerConfig) -> io::Result<Self> {
        let (file, modes) =
            TableFile::open::<MessageRequestModeMap>(&config.config_directory(), "messageRequestMode.json")?;
        Ok(Self { modes: DurableTable::new(file, modes.unwrap_or_default()) })
    }

    pub(crate) fn compact(&self) -> Result<(), ConfigSaveError> {
        self.modes.compact()
    }

    pub(crate) fn saved(&self) -> &dyn ObservableTable {
        &self.modes
    }

    pub(crate) fn get(&self, topic: &str, group: &str) -> Option<RequestModeSetting> {
        self.modes.current().message_request_mode_map.get(topic)?.get(group).cloned()
    }

    /// Returns the modes of a group by topic.
    pub(crate) fn of_group(&self, group: &str) -> BTreeMap<String, RequestModeSetting> {
        let modes = self.modes.current();
        let topics = modes.message_request_mode_map.iter();
        topics.filter_map(|(topic, groups)| Some((topic.clone(), groups.get(group)?.clone()))).collect()
    }

    /// Sets a mode, which applies once it is on disk.
    pub(crate) fn set(&self, mode: RequestModeSetting) -> Result<(), SetRequestModeError> {
        self.modes.change(|modes| modes.set(mode).map(Some)).map(drop)
    }

    /// Removes the modes of a deleted group.
    pub(crate) fn remove_group(&self, group: &str) -> Result<(), SetRequestModeError> {
        if self.of_group(group).is_empty() {
            return Ok(());
        }
        let remove = |modes: &mut MessageRequestModeMap| {
            modes.retain(|_, name| name != group);
            Ok(Some(()))
        };
        self.modes.change(remove).map(drop)
    }

    /// Makes a slave's modes those of its master.
    pub(crate) fn copy(&self, master: MessageRequestModeMap) -> Result<(), SetRequestModeError> {
        self.modes.change(|modes| Ok((*modes != master).then(|| *modes = master))).map(drop)
    }

    /// Adds another broker's modes for the `wanted` topics, unless they are set here.
    pub(crate) fn inherit(
        &self,
        other: MessageRequestModeMap,
        wanted: impl Fn(&str) -> bool,
    ) -> Result<(), SetRequestModeError> {
        let mut modes = other.message_request_mode_map.into_values().flat_map(BTreeMap::into_values);
        modes.try_for_each(|mode| {
            let is_missing = wanted(&mode.topic) && self.get(&mode.topic, &mode.consumer_group).is_none();
            if is_missing { self.set(mode) } else { Ok(()) }
        })
    }

    pub(crate) fn all(&self) -> MessageRequestModeMap {
        MessageRequestModeMap::clone(&self.modes.current())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shares(
        queues: u32,
        members: usize,
        share: impl Fn(&BTreeSet<MessageQueue>, &BTreeSet<String>, &str) -> Vec<AssignedQueue>,
    ) -> String {
        let queue = |queue_id| MessageQueue { topic: "T".into(), broker_name: "b".into(), queue_id };
        let queues: BTreeSet<_> = (0..queues).map(queue).collect();
        let members: BTreeSet<_> = (0..members).map(|member| format!("m{member}")).collect();
        let ids_of = |client: &String| {
            let ids: Vec<_> = share(&queues, &members, client).iter().map(|queue| queue.queue_id.to_string()).collect();
            ids.join(",")
        };
        let mut each: Vec<_> = members.iter().map(ids_of).collect();
        each.push(ids_of(&"stranger".to_owned()));
        each.join(" ")
    }

    #[test]
    fn queue_assignment_matches_that_of_clients() {
        for (strategy, queues, members, expected) in [
            (AssignmentStrategy::Average, 4, 2, "0,1 2,3 "),
            (AssignmentStrategy::Average, 5, 3, "0,1 2,3 4 "),
            (AssignmentStrategy::Average, 2, 3, "0 1  "),
            (AssignmentStrategy::Average, 0, 2, "  "),
            (AssignmentStrategy::AverageByCircle, 5, 3, "0,3 1,4 2 "),
            (AssignmentStrategy::AverageByCircle, 2, 3, "0 1  "),
        ] {
            let share = |queues: &_, members: &_, client: &str| to_pull(strategy, queues, members, client);
            assert_eq!(shares(queues, members, share), expected, "{strategy:?} {queues} {members}");
        }
    }

    #[test]
    fn popping_members_share_queues_with_their_neighbours() {
        for (shared, queues, members, expected) in [
            (0, 4, 2, "-1 -1 -1"),
            (-1, 4, 9, "-1 -1 -1 -1 -1 -1 -1 -1 -1 -1"),
            (1, 4, 2, "-1 -1 -1"),
            (3, 4, 4, "-1 -1 -1 -1 -1"),
            (1, 4, 4, "0,1 1,2 2,3 3,0 "),
            (2, 4, 4, "0,1,2 1,2,3 2,3,0 3,0,1 "),
            (1, 2, 5, "0 1 0 1 0 "),
        ] {
            let share = |queues: &_, members: &_, client: &str| {
                to_pop(AssignmentStrategy::Average, queues, members, client, shared)
            };
            assert_eq!(shares(queues, members, share), expected, "{shared} {queues} {members}");
        }
    }

    #[test]
    fn mode_is_kept_in_apaches_file() {
        let directory = tempfile::tempdir().expect("a directory");
        let config = BrokerConfig { store_root: directory.path().into(), ..BrokerConfig::default() };
        let modes = MessageRequestModeTable::open(&config).expect("opens");
        let body = r#"{"consumerGroup":"g","mode":"POP","popShareQueueNum":2,"topic":"T"}"#;
        let mode: RequestModeSetting = serde_json::from_str(body).expect("readable");
        modes.set(mode.clone()).expect("saved");
        let text = std::fs::read(config.config_directory().join("messageRequestMode.json")).expect("written");
        let found: serde_json::Value = serde_json::from_slice(&text).expect("JSON");
        let expected = format!(r#"{{"T":{{"g":{body}}}}}"#);
        let expected: serde_json::Value = serde_json::from_str(&expected).expect("JSON");
        assert_eq!(found["messageRequestModeMap"], expected);
        assert_eq!(MessageRequestModeTable::open(&config).expect("opens").get("T", "g"), Some(mode));
    }
}
