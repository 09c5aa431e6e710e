//! `mq admin txn resume`: resumes one parked half message, or all of them page by page.

use anyhow::{Result, ensure};
use clap::Args;
use mq_client::{Admin, Master};
use mq_protocol::body::{TxnHalf, TxnQuery, TxnResumeAll, TxnShown, TxnState};

use super::{Confirm, HalfNumber, Operator, Selected, Sheet};

/// The half messages of one request. A broker with a slow disk, too, resumes as many within a second.
const PAGE: usize = 100;

#[derive(Debug, Args)]
pub(crate) struct ResumeOptions {
    /// The number of the half message, or `p` and the number in `txn list --parked`.
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    half: Option<HalfNumber>,
    /// Resume all parked half messages on all brokers.
    #[arg(long)]
    all: bool,
    /// Only those of this producer group.
    #[arg(long, requires = "all")]
    group: Option<String>,
    /// Only messages for this topic.
    #[arg(long, requires = "all")]
    topic: Option<String>,
    /// A broker's name or address; required without --all if there are several brokers.
    #[arg(long)]
    broker: Option<String>,
    /// Confirm with the transaction's id, or with --all the number of half messages, instead of typing it when asked.
    #[arg(long, value_name = "TRANSACTION ID")]
    confirm: Option<String>,
    #[command(flatten)]
    by: Operator,
}

pub(super) async fn resume(admin: &Admin, options: &ResumeOptions) -> Result<Sheet> {
    match options.half {
        Some(half) => one(admin, half, options).await,
        None => all(admin, options).await,
    }
}

async fn one(admin: &Admin, half: HalfNumber, options: &ResumeOptions) -> Result<Sheet> {
    let which = Selected { half, broker: options.broker.clone() };
    let (broker, TxnShown { half, .. }) = which.find(admin).await?;
    let what = format!("group {} will be asked again about a message for {}", half.group, half.topic);
    let confirm = Confirm { confirm: options.confirm.clone() };
    let confirm = confirm.of(&what, &half.transaction_id, || which.may_be_resumed(&half))?;
    Ok(Sheet::done(admin.resume_transaction(&broker, &which.action(confirm, None, &options.by)).await?))
}

/// Resumes the half messages that are parked when it begins. Each request confirms the number that was read just before, so the
/// broker refuses it if somebody else resumes at the same time. Another call then continues with the rest.
async fn all(admin: &Admin, options: &ResumeOptions) -> Result<Sheet> {
    let masters = admin.masters_named(options.broker.as_deref()).await?;
    let mut found = Vec::new();
    for master in &masters {
        let mut from = Some(0);
        let mut count = 0;
        let mut end = 0;
        while let Some(first) = from {
            let page = page(admin, master, options, first, TxnQuery::MOST).await?;
            count += page.waiting.len();
            end = page.waiting.last().map_or(end, |last| last + 1);
            from = page.next;
        }
        found.push((master, count, end));
    }
    let count = found.iter().map(|(_, count, _)| count).sum::<usize>();
    if count == 0 {
        return Ok(Sheet::done("no half message is parked"));
    }
    let whose = options.group.as_ref().map_or("their producer groups".to_owned(), |group| format!("group {group}"));
    let text = count.to_string();
    let what = format!("{whose} will be asked again about all parked half messages: {text}");
    ensure!(
        Confirm { confirm: options.confirm.clone() }.of(&what, &text, || Ok(()))? == text,
        "nothing was done: {text} half {} parked, confirm with --confirm {text}",
        if count == 1 { "message is" } else { "messages are" }
    );
    let mut resumed = 0;
    let mut refused = Vec::new();
    for (master, _, end) in found {
        let mut from = Some(0);
        while let Some(first) = from.filter(|first| *first < end) {
            // Half messages that were parked after the count are left out.
            let limit = PAGE.min((end - first) as usize);
            let page = page(admin, master, options, first, limit).await?;
            if page.waiting.is_empty() {
                from = page.next;
                continue;
            }
            let action = TxnResumeAll {
                group: options.group.clone(),
                topic: options.topic.clone(),
                from: first,
                limit,
                confirm: page.waiting.len().to_string(),
                by: options.by.by.clone(),
            };
            let done = admin.resume_transactions(master, &action).await?;
            resumed += done.resumed;
            refused.extend(
                done.refused.into_iter().map(|one| format!("{}: p{}: {}", master.name, one.parked, one.reason)),
            );
            from = done.next;
        }
    }
    let done = match resumed {
        1 => "1 half message is asked about again".to_owned(),
        resumed => format!("{resumed} half messages are asked about again"),
    };
    ensure!(refused.is_empty(), "{done}, but these are not: {}", refused.join("; "));
    Ok(Sheet::done(done))
}

struct Page {
    /// The numbers of parked copies.
    waiting: Vec<u64>,
    next: Option<u64>,
}

async fn page(admin: &Admin, master: &Master, options: &ResumeOptions, from: u64, limit: usize) -> Result<Page> {
    let query = TxnQuery {
        parked: true,
        waiting: false,
        from,
        limit,
        group: options.group.clone(),
        topic: options.topic.clone(),
    };
    let page = admin.transactions(master, &query).await?;
    let waits = |half: TxnHalf| half.parked.filter(|_| half.state == TxnState::Parked);
    Ok(Page { waiting: page.rows.into_iter().filter_map(waits).collect(), next: page.next })
}
