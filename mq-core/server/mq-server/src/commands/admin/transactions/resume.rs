//! `mq admin txn resume`: resumes one parked half message, or all of them.

use anyhow::{Context, Result, ensure};
use clap::Args;
use mq_admin::{Admin, HalfMessageResumeSummary, ParkedHalfMessages};
use mq_protocol::body::TxnDetails;

use super::{HalfMessageSelector, HalfOrParkedOffset, OperatorName, TxnConfirmation};
use crate::output::OutputTable;

#[derive(Debug, Args)]
pub(crate) struct ResumeOptions {
    /// The number of the half message, or `p` and the number in `txn list --parked`.
    #[arg(required_unless_present = "all", conflicts_with = "all")]
    half: Option<HalfOrParkedOffset>,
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
    /// Confirm with the transaction's id, or with --all the number of half messages, instead of typing it at the prompt.
    #[arg(long, value_name = "TRANSACTION ID")]
    confirm: Option<String>,
    #[command(flatten)]
    by: OperatorName,
}

pub(super) async fn resume(admin: &Admin, options: &ResumeOptions) -> Result<OutputTable> {
    match options.half {
        Some(half) => resume_one(admin, half, options).await,
        None => resume_all(admin, options).await,
    }
}

async fn resume_one(admin: &Admin, half: HalfOrParkedOffset, options: &ResumeOptions) -> Result<OutputTable> {
    let selector = HalfMessageSelector { half, broker: options.broker.clone() };
    let (broker, TxnDetails { half, .. }) = selector.find(admin).await?;
    let what = format!("group {} will get new checks for a message to {}", half.group, half.topic);
    let confirm = TxnConfirmation { confirm: options.confirm.clone() };
    let confirm = confirm.get_or_prompt(&what, &half.transaction_id, || selector.ensure_resumable(&half))?;
    Ok(OutputTable::done(admin.resume_transaction(&broker, &selector.action(confirm, None, &options.by)).await?))
}

/// Resumes the half messages that are parked when it begins.
async fn resume_all(admin: &Admin, options: &ResumeOptions) -> Result<OutputTable> {
    let masters = admin.masters_named(options.broker.as_deref()).await?;
    let mut found = Vec::new();
    for master in &masters {
        found.push(ParkedHalfMessages::find(admin, master, options.group.clone(), options.topic.clone()).await?);
    }
    let count = found.iter().map(ParkedHalfMessages::count).sum::<usize>();
    if count == 0 {
        return Ok(OutputTable::done("no half message is parked"));
    }
    let whose = options.group.as_ref().map_or("their producer groups".to_owned(), |group| format!("group {group}"));
    let text = count.to_string();
    let what = format!("{whose} will get new checks for all parked half messages: {text}");
    ensure!(
        TxnConfirmation { confirm: options.confirm.clone() }.get_or_prompt(&what, &text, || Ok(()))? == text,
        "nothing was done: {text} half {} parked, confirm with --confirm {text}",
        if count == 1 { "message is" } else { "messages are" }
    );
    let mut resumed = HalfMessageResumeSummary::default();
    for parked in found {
        let ended = parked.resume(options.by.name(), &mut resumed).await;
        ended.with_context(|| format!("{}, and then a request failed", resumed.sentence()))?;
    }
    ensure!(resumed.rejected.is_empty(), resumed.sentence());
    Ok(OutputTable::done(resumed.sentence()))
}
