//! Resumes many parked half messages, page by page.

use mq_client::ClientError;
use mq_protocol::body::{HalfMessageRow, TxnListQuery, TxnResumeAllRequest, TxnState};

use crate::{Admin, Master};

/// The half messages of one request. A broker with a slow disk, too, resumes as many within a second.
const PAGE_SIZE: usize = 100;

/// The half messages that were parked on one broker when they were counted.
pub struct ParkedHalfMessages<'a> {
    admin: &'a Admin,
    master: &'a Master,
    group: Option<String>,
    topic: Option<String>,
    count: usize,
    /// The number behind that of the last parked copy.
    end: u64,
}

/// The outcome of resuming, on one broker or several.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HalfMessageResumeSummary {
    pub count: u64,
    /// Names each half message that stays parked, and says why.
    pub rejected: Vec<String>,
}

impl HalfMessageResumeSummary {
    #[must_use]
    pub fn sentence(&self) -> String {
        let done = match self.count {
            1 => "1 half message is checked again".to_owned(),
            count => format!("{count} half messages are checked again"),
        };
        if self.rejected.is_empty() { done } else { format!("{done}, but these are not: {}", self.rejected.join("; ")) }
    }
}

impl<'a> ParkedHalfMessages<'a> {
    /// Counts those of a producer group and a topic. `None` stands for all.
    pub async fn find(
        admin: &'a Admin,
        master: &'a Master,
        group: Option<String>,
        topic: Option<String>,
    ) -> Result<Self, ClientError> {
        let mut found = Self { admin, master, group, topic, count: 0, end: 0 };
        let mut from = Some(0);
        while let Some(first) = from {
            let (waiting, next) = found.page(first, TxnListQuery::MAX_ROWS).await?;
            found.count += waiting.len();
            found.end = waiting.last().map_or(found.end, |last| last + 1);
            from = next;
        }
        Ok(found)
    }

    #[must_use]
    pub fn count(&self) -> usize {
        self.count
    }

    /// Resumes them, and adds the outcome to `resumed`. Each request confirms the number that was read just before, so
    /// the broker rejects it if somebody else resumes at the same time. Another call then continues with the rest.
    pub async fn resume(&self, by: &str, resumed: &mut HalfMessageResumeSummary) -> Result<(), ClientError> {
        let mut from = Some(0);
        while let Some(first) = from.filter(|first| *first < self.end) {
            // Half messages that were parked after the count are left out.
            let limit = PAGE_SIZE.min((self.end - first) as usize);
            let (waiting, next) = self.page(first, limit).await?;
            if waiting.is_empty() {
                from = next;
                continue;
            }
            let action = TxnResumeAllRequest {
                group: self.group.clone(),
                topic: self.topic.clone(),
                from: first,
                limit,
                confirm: waiting.len().to_string(),
                by: by.to_owned(),
            };
            let done = self.admin.resume_transactions(self.master, &action).await?;
            resumed.count += done.resumed;
            for one in done.rejected {
                resumed.rejected.push(format!("{}: p{}: {}", self.master.name, one.parked, one.reason));
            }
            from = done.next;
        }
        Ok(())
    }

    /// Returns the numbers of the copies that wait on a page, and where the next page begins.
    async fn page(&self, from: u64, limit: usize) -> Result<(Vec<u64>, Option<u64>), ClientError> {
        let query = TxnListQuery {
            parked: true,
            waiting: false,
            from,
            limit,
            group: self.group.clone(),
            topic: self.topic.clone(),
        };
        let page = self.admin.transactions(self.master, &query).await?;
        let waits = |half: HalfMessageRow| if half.state == TxnState::Parked { half.parked } else { None };
        Ok((page.rows.into_iter().filter_map(waits).collect(), page.next))
    }
}
