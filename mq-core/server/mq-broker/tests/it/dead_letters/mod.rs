//! Tests of dead letters' states and of an operator's requests, and what they share: a group `g` that reads `T` and `U`.

mod delivery;
mod durability;
mod removal;
mod repair;

use bytes::Bytes;
use mq_protocol::body::{from_json, to_json};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_protocol::dead_letter::DeadLetterState::{Dismissed, Open, Resent};
use mq_protocol::dead_letter::{
    DeadLetterChange, DeadLetterCursor, DeadLetterFilter, DeadLetterId, DeadLetterListRequest, DeadLetterPage,
    DeadLetterResendRequest, DeadLetterRow, DeadLetterSelection, DeadLetterState,
};
use mq_protocol::ids::{QueueId, QueueOffset};
use mq_protocol::properties::name;

use crate::group::call_ok;
use crate::harness::{BrokerEnv, Client, PullBuilder, SendBuilder, TestBroker, pulled};
use crate::topics_and_groups::{create, group};

const DEAD_LETTERS: &str = "%DLQ%g";
const RETRIES: &str = "%RETRY%g";
const MAX_RETRIES: i32 = 16;

async fn start() -> (BrokerEnv, TestBroker, Client) {
    let env = BrokerEnv::new();
    let broker = env.start().await;
    let mut client = broker.connect().await;
    prepare(&mut client).await;
    (env, broker, client)
}

async fn prepare(client: &mut Client) {
    for request in [group("g", MAX_RETRIES), create("T", 1, 6, ""), create("U", 1, 6, "")] {
        call_ok(client, request).await;
    }
    assert!(states(client).await.is_empty());
}

/// Makes the send by which a consumer gives up a message of `T`. `id` is its unique key and its body.
fn letter(id: &str) -> SendBuilder {
    let mut send = SendBuilder::to(RETRIES).property(name::RETRY_TOPIC, "T").property(name::UNIQ_KEY, id);
    send.header.reconsume_times = Some(MAX_RETRIES + 1);
    send.body(id.to_owned())
}

async fn add_letters(client: &mut Client, count: u64) {
    for number in 0..count {
        client.send(letter(&format!("m{number}"))).await;
    }
}

fn all_open() -> DeadLetterFilter {
    DeadLetterFilter::default()
}

pub(crate) fn at(offsets: impl IntoIterator<Item = u64>) -> DeadLetterFilter {
    let id = |offset| DeadLetterId { queue: QueueId(0), offset: QueueOffset(offset) };
    DeadLetterFilter { ids: Some(offsets.into_iter().map(id).collect()), ..all_open() }
}

fn selection(filter: &DeadLetterFilter, cursor: Option<DeadLetterCursor>) -> DeadLetterSelection {
    DeadLetterSelection { group: "g".to_owned(), filter: filter.clone(), cursor }
}

fn resend_request(selection: DeadLetterSelection) -> Command {
    Command::request(request::RESEND_DEAD_LETTERS)
        .with_body(to_json(&DeadLetterResendRequest { selection, body: None }))
}

fn dismiss_request(selection: DeadLetterSelection) -> Command {
    Command::request(request::DISMISS_DEAD_LETTERS).with_body(to_json(&selection))
}

async fn change(client: &mut Client, request: Command) -> DeadLetterChange {
    from_json("change", &call_ok(client, request).await.body).unwrap()
}

/// Repeats a request from `cursor` until it is done. Returns the changed dead letters and the copies.
async fn change_all(
    client: &mut Client,
    request: fn(DeadLetterSelection) -> Command,
    filter: &DeadLetterFilter,
    mut cursor: Option<DeadLetterCursor>,
) -> (u64, u64) {
    let (mut changed, mut copies) = (0, 0);
    while cursor.as_ref().is_none_or(|cursor| !cursor.is_done()) {
        let step = change(client, request(selection(filter, cursor))).await;
        changed += step.changed;
        copies += step.copies;
        cursor = Some(step.rest);
    }
    (changed, copies)
}

pub(crate) async fn resend(client: &mut Client, filter: DeadLetterFilter) -> u64 {
    change_all(client, resend_request, &filter, None).await.0
}

pub(crate) async fn dismiss(client: &mut Client, filter: DeadLetterFilter) -> u64 {
    change_all(client, dismiss_request, &filter, None).await.0
}

/// Dismisses all open dead letters of `g`, and returns their number.
pub(crate) async fn dismiss_all(client: &mut Client) -> u64 {
    dismiss(client, all_open()).await
}

async fn list(client: &mut Client, filter: DeadLetterFilter, limit: u32) -> Vec<DeadLetterRow> {
    let mut rows = Vec::new();
    let mut cursor: Option<DeadLetterCursor> = None;
    while cursor.as_ref().is_none_or(|cursor| !cursor.is_done()) {
        let query = DeadLetterListRequest { selection: selection(&filter, cursor), limit };
        let response = call_ok(client, Command::request(request::LIST_DEAD_LETTERS).with_body(to_json(&query))).await;
        let page: DeadLetterPage = from_json("page", &response.body).unwrap();
        assert!(page.rows.len() <= limit as usize);
        rows.extend(page.rows);
        cursor = Some(page.rest);
    }
    rows
}

async fn states(client: &mut Client) -> Vec<DeadLetterState> {
    let filter = DeadLetterFilter { states: vec![Open, Resent, Dismissed], ..all_open() };
    list(client, filter, 1000).await.iter().map(|row| row.state).collect()
}

/// Returns the first bodies in the retry topic of pulls.
async fn retried_bodies(client: &mut Client) -> Vec<Bytes> {
    pulled(&call_ok(client, PullBuilder::new(RETRIES, 0, 0).command()).await).4
}
