//! Lists thousands of topics and groups with few requests. Checkback's brokers return each list at once. With Apache's,
//! the same rows are put together from its requests.

use std::collections::BTreeMap;

use mq_client::ClientError;
use mq_protocol::body::{GroupSummary, TopicConfigTable, TopicListQuery, TopicSummaries, TopicSummary, to_json};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::retention::HeldMessages;
use mq_protocol::topic;

use crate::{Admin, Master, none_if_unsupported};

impl Admin {
    /// Returns a page of the topics of these brokers.
    pub async fn topic_page(&self, masters: &[Master], query: &TopicListQuery) -> Result<TopicSummaries, ClientError> {
        if let [only] = masters {
            return self.topics_at(only, query).await;
        }
        // Brokers may have different topics, so only all of their names say where a page begins.
        let all = TopicListQuery { skip: 0, limit: u32::MAX, ..query.clone() };
        let mut topics: BTreeMap<String, TopicSummary> = BTreeMap::new();
        for master in masters {
            for row in self.topics_at(master, &all).await?.rows {
                topics.entry(row.name.clone()).and_modify(|sum| add_topic(sum, &row)).or_insert(row);
            }
        }
        let total = topics.len();
        Ok(TopicSummaries {
            rows: topics.into_values().skip(query.skip as usize).take(query.limit as usize).collect(),
            total,
        })
    }

    async fn topics_at(&self, master: &Master, query: &TopicListQuery) -> Result<TopicSummaries, ClientError> {
        if let Some(page) = none_if_unsupported(
            self.read(master, Command::request(request::LIST_TOPICS).with_body(to_json(query))).await,
        )? {
            return Ok(page);
        }
        let table: TopicConfigTable = self.read(master, Command::request(request::GET_ALL_TOPIC_CONFIG)).await?;
        Ok(query.page(table.topic_config_table.values(), &master.cluster, &master.name))
    }

    /// Returns all groups of these brokers, by name. With Apache's brokers the rows lack what
    /// [`Admin::complete_summary`] adds.
    pub async fn group_summaries(&self, masters: &[Master]) -> Result<Vec<GroupSummary>, ClientError> {
        let mut rows = Vec::new();
        for master in masters {
            match none_if_unsupported(
                self.read::<Vec<GroupSummary>>(master, Command::request(request::LIST_GROUPS)).await,
            )? {
                Some(more) => rows.extend(more),
                None => return self.apache_group_summaries(masters).await.map(merged),
            }
        }
        Ok(merged(rows))
    }

    /// Returns what these brokers store beyond the retention for a group, by topic. Apache's brokers store nothing.
    pub async fn held_messages(&self, masters: &[Master], group: &str) -> Result<Vec<HeldMessages>, ClientError> {
        let mut sums = Vec::new();
        for master in masters {
            let list = self.read::<Vec<GroupSummary>>(master, Command::request(request::LIST_GROUPS)).await;
            if let Some(row) = none_if_unsupported(list)?.into_iter().flatten().find(|row| row.name == group) {
                add_held(&mut sums, row.held);
            }
        }
        Ok(sums)
    }

    /// Returns several rows for a group: one for each of its topics on each broker, and one with its dead letters.
    async fn apache_group_summaries(&self, masters: &[Master]) -> Result<Vec<GroupSummary>, ClientError> {
        let named = |name: &str| GroupSummary { name: name.to_owned(), ..GroupSummary::default() };
        let mut rows = Vec::new();
        for master in masters {
            for (name, topics) in self.consume_stats(master).await?.consume_stats_list.into_iter().flatten() {
                rows.push(named(&name));
                rows.extend(topics.iter().map(|stats| GroupSummary {
                    lag: stats.lag(),
                    in_flight: stats.in_flight(),
                    rate: stats.consume_tps,
                    ..named(&name)
                }));
            }
        }
        for topic in self.topics().await? {
            let Some(name) = topic.strip_prefix(topic::DLQ_PREFIX) else { continue };
            if !rows.iter().any(|row| row.name == name) {
                continue;
            }
            for master in masters {
                rows.extend(self.dead_letter_queues(master, name).await?.iter().map(|queue| GroupSummary {
                    dead_letters: queue.end.0.saturating_sub(queue.first.0),
                    open_dead_letters: queue.end.0 - queue.open.0,
                    ..named(name)
                }));
            }
        }
        Ok(rows)
    }

    /// Returns the number of a group's open dead letters. Unlike a summary by error, it reads none of them.
    pub async fn open_dead_letters(&self, group: &str) -> Result<u64, ClientError> {
        let mut count = 0;
        for master in self.masters().await? {
            let list = self.read::<Vec<GroupSummary>>(&master, Command::request(request::LIST_GROUPS)).await;
            count += match none_if_unsupported(list)? {
                Some(rows) => rows.iter().find(|row| row.name == group).map_or(0, |row| row.open_dead_letters),
                None => {
                    let queues = self.dead_letter_queues(&master, group).await?;
                    queues.iter().map(|queue| queue.end.0 - queue.open.0).sum::<u64>()
                }
            };
        }
        Ok(count)
    }

    /// Returns [`Admin::dead_letter_groups`] without those for which all masters count no open dead letter.
    pub async fn groups_that_may_have_open_dead_letters(&self) -> Result<Vec<String>, ClientError> {
        let mut groups = self.dead_letter_groups().await?;
        let mut open: BTreeMap<String, u64> = BTreeMap::new();
        for master in self.masters().await? {
            let list = self.read::<Vec<GroupSummary>>(&master, Command::request(request::LIST_GROUPS)).await;
            let Some(rows) = none_if_unsupported(list)? else { return Ok(groups) };
            for row in rows {
                *open.entry(row.name).or_default() += row.open_dead_letters;
            }
        }
        groups.retain(|group| open.get(group) != Some(&0));
        Ok(groups)
    }

    /// Adds the members and the age of the lag to a row that lacks them. That takes some requests, so a caller
    /// completes only the rows that it shows.
    pub async fn complete_summary(&self, group: &mut GroupSummary) -> Result<(), ClientError> {
        if group.members.is_some() {
            return Ok(());
        }
        let members = self.consumers(&group.name).await?.into_iter().map(|(_, members)| members.connection_set.len());
        group.members = Some(members.max().unwrap_or(0) as u32);
        if group.lag > 0 {
            let progress = self.progress(&group.name, None).await?;
            group.waiting_since = self.waiting_since(&group.name, &progress).await?.values().map(|at| at.0).min();
        }
        Ok(())
    }
}

fn add_topic(sum: &mut TopicSummary, more: &TopicSummary) {
    sum.queues += more.queues;
    sum.perm |= more.perm;
    sum.messages = sum.messages.zip(more.messages).map(|(sum, more)| sum + more);
    sum.rate = sum.rate.zip(more.rate).map(|(sum, more)| sum + more);
}

fn add_held(sums: &mut Vec<HeldMessages>, more: Vec<HeldMessages>) {
    for held in more {
        if let Some(sum) = sums.iter_mut().find(|sum| sum.topic == held.topic) {
            sum.messages += held.messages;
            sum.bytes += held.bytes;
            // A broker to which the group is not connected cannot tell.
            sum.is_abandoned |= held.is_abandoned;
        } else {
            sums.push(held);
        }
    }
}

/// Sorts the rows by name, and adds up those of one group.
fn merged(mut rows: Vec<GroupSummary>) -> Vec<GroupSummary> {
    rows.sort_unstable_by(|one, other| one.name.cmp(&other.name));
    rows.dedup_by(|more, sum| {
        let is_same = more.name == sum.name;
        if is_same {
            // A consumer is connected to every broker of its topics.
            sum.members = sum.members.max(more.members);
            sum.lag += more.lag;
            sum.in_flight += more.in_flight;
            sum.waiting_since = sum.waiting_since.into_iter().chain(more.waiting_since).min();
            sum.rate += more.rate;
            sum.dead_letters += more.dead_letters;
            sum.open_dead_letters += more.open_dead_letters;
            sum.expiring += more.expiring;
            sum.expiring_dead_letters += more.expiring_dead_letters;
            sum.is_throttled |= more.is_throttled;
            sum.is_paused |= more.is_paused;
            sum.is_disabled |= more.is_disabled;
            sum.keeps_unfinished &= more.keeps_unfinished;
            add_held(&mut sum.held, std::mem::take(&mut more.held));
        }
        is_same
    });
    rows
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_on_two_brokers_has_both_lags_the_older_message_and_each_member_once() {
        let row = |name: &str, lag, waiting_since| GroupSummary {
            name: name.into(),
            members: Some(2),
            lag,
            waiting_since,
            ..GroupSummary::default()
        };
        let rows = vec![row("b", 3, Some(70)), row("a", 1, Some(5)), row("b", 0, None), row("b", 4, Some(50))];
        assert_eq!(merged(rows), [row("a", 1, Some(5)), row("b", 7, Some(50))]);
    }

    #[test]
    fn held_messages_of_two_brokers_add_up_by_topic() {
        let held = |topic: &str, messages: u64, is_abandoned| HeldMessages {
            topic: topic.into(),
            messages,
            bytes: 100 * messages,
            is_abandoned,
        };
        let row = |held| GroupSummary { held, ..GroupSummary::default() };
        let rows = vec![row(vec![held("a", 1, false)]), row(vec![held("a", 2, true), held("b", 4, false)])];
        assert_eq!(merged(rows), [row(vec![held("a", 3, true), held("b", 4, false)])]);
    }
}
