//! Finds rows of an outbox for an operator, within limits that keep a large backlog from loading the database.

use std::collections::BTreeMap;

use mq_protocol::body::{OutboxRowReport, OutboxRowState};
use mq_protocol::properties::Properties;

use super::message_id;
use crate::database::{DatabaseError, SdkPool};
use crate::schema;
use crate::tables::outbox::{self, OutboxSequence, RowState, StoredRow};

const PAGE_ROWS: usize = 1000;
const MAX_SEARCHED_ROWS: usize = 100_000;
const MAX_FOUND_ROWS: usize = 32;
const MAX_LISTED_REJECTED_ROWS: usize = 10;
const MAX_TEXT_BYTES: usize = 1024;

/// A search that reads the rows from the oldest on. If it is cancelled, it keeps what it has found.
#[derive(Default)]
pub(crate) struct OutboxSearch {
    pub(crate) found: Vec<OutboxRowReport>,
    /// Why a search by key has ended before the last row.
    pub(crate) limit_reached: Option<String>,
    /// The first rejected row of each group, topic and order key, with its reason.
    rejected: BTreeMap<[String; 3], (OutboxSequence, String)>,
}

impl OutboxSearch {
    /// Finds the rows with this message key or message id.
    pub(crate) async fn find_key(&mut self, pool: &SdkPool, key: &str) -> Result<(), DatabaseError> {
        schema::require_no_row_security(&mut pool.reader()).await?;
        let mut after = OutboxSequence::MIN;
        for _ in 0..MAX_SEARCHED_ROWS / PAGE_ROWS {
            let page = outbox::select_page(&mut pool.reader(), after, PAGE_ROWS).await?;
            for stored in &page {
                after = stored.seq;
                self.note_rejection(stored);
                if !stored.row.keys.split(' ').any(|other| other == key) && message_id(&stored.row) != key {
                    continue;
                }
                if self.found.len() == MAX_FOUND_ROWS {
                    self.limit_reached = Some(format!("more than {MAX_FOUND_ROWS} rows have the key"));
                    return Ok(());
                }
                self.add(stored);
            }
            if page.len() < PAGE_ROWS {
                return Ok(());
            }
        }
        self.limit_reached = Some(format!("a search reads only the oldest {MAX_SEARCHED_ROWS} rows"));
        Ok(())
    }

    /// Finds the first rejected rows, and the first other row of each group. It reads one page.
    pub(crate) async fn find_oldest(&mut self, pool: &SdkPool) -> Result<(), DatabaseError> {
        let is_rejected = |row: &&OutboxRowReport| matches!(row.state, OutboxRowState::Rejected { .. });
        for stored in outbox::select_page(&mut pool.reader(), OutboxSequence::MIN, PAGE_ROWS).await? {
            self.note_rejection(&stored);
            let is_wanted = if stored.state == RowState::REJECTED {
                self.found.iter().filter(is_rejected).count() < MAX_LISTED_REJECTED_ROWS
            } else {
                self.found.iter().all(|row| is_rejected(&row) || row.group != stored.row.group)
            };
            if is_wanted && self.found.len() < MAX_FOUND_ROWS {
                self.add(&stored);
            }
        }
        Ok(())
    }

    fn note_rejection(&mut self, stored: &StoredRow) {
        if stored.state == RowState::REJECTED && !stored.row.order_key.is_empty() {
            self.rejected.entry(order_of(stored)).or_insert_with(|| (stored.seq, cut(&stored.last_error)));
        }
    }

    fn add(&mut self, stored: &StoredRow) {
        let StoredRow { seq, row, state, last_error, .. } = stored;
        let state = if *state == RowState::REJECTED {
            OutboxRowState::Rejected { reason: cut(last_error) }
        } else if let Some((by, reason)) = self.rejected.get(&order_of(stored)) {
            OutboxRowState::Blocked { by: by.0, reason: reason.clone() }
        } else if *state == RowState::READY {
            OutboxRowState::Ready
        } else if last_error.is_empty() {
            OutboxRowState::Waiting { reason: cut(&state.to_string()) }
        } else {
            OutboxRowState::Waiting { reason: cut(&format!("{state}: {last_error}")) }
        };
        self.found.push(OutboxRowReport {
            seq: seq.0,
            created_at: row.created,
            group: row.group.clone(),
            topic: row.topic.clone(),
            keys: cut(&row.keys),
            order_key: cut(&row.order_key),
            message_id: message_id(row),
            state,
        });
    }
}

fn order_of(StoredRow { row, .. }: &StoredRow) -> [String; 3] {
    [row.group.clone(), row.topic.clone(), row.order_key.clone()]
}

fn cut(text: &str) -> String {
    Properties::one_line(text, MAX_TEXT_BYTES)
}
