//! `mq admin message resend` and `dismiss`: previews the selected dead letters, asks, and lets the brokers change them.

use std::io::IsTerminal;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use clap::Args;
use mq_admin::{Admin, DeadLetterAction, DeadLetterOutcome, DeadLetterScan};
use mq_protocol::dead_letter::{DeadLetterErrorGroup, DeadLetterFilter, DeadLetterState};
use serde_json::json;

use super::filter::DeadLetterFlags;
use super::lists::{error_table, nothing_selected};
use crate::commands::admin::sender::read_body_file;
use crate::options::confirmation::ConfirmationFlag;
use crate::output::{OutputTable, ProgressBar, note, width};

/// The question must stay on the screen with its preview.
const MAX_PREVIEWED_ERRORS: usize = 10;

#[derive(Debug, Args)]
pub(crate) struct ResendOptions {
    #[command(flatten)]
    selection: SelectionOptions,
    /// Also resend those of --id that were dismissed.
    #[arg(long, requires = "ids")]
    dismissed: bool,
    /// Send the bytes of this file as the body of one dead letter; `-` is standard input. The audit records it.
    #[arg(long, value_name = "FILE")]
    body_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct SelectionOptions {
    /// The consumer group.
    group: String,
    #[command(flatten)]
    flags: DeadLetterFlags,
    /// Only the dead letter with this offset id, as `message dead` lists it; may be given several times.
    #[arg(long = "id", value_name = "OFFSET ID")]
    ids: Vec<String>,
    #[command(flatten)]
    confirmation: ConfirmationFlag,
}

impl SelectionOptions {
    /// Prints the preview, and returns the dead letters with their number. Fails if a condition has selected none.
    async fn preview<'a>(&self, admin: &'a Admin, states: Vec<DeadLetterState>) -> Result<(DeadLetterScan<'a>, u64)> {
        let filter = DeadLetterFilter { states, ..self.flags.filter(admin, &self.group).await? };
        let mut scan = admin.dead_letters(&self.group, filter).await?;
        if !self.ids.is_empty() {
            scan.restrict_to(&self.ids).await?;
        }
        let errors = scan.summarize().await?;
        // A user who may not list the brokers may still change dead letters.
        for broker in admin.brokers_without_master().await.unwrap_or_default() {
            note(format_args!("incomplete: the dead letters on {broker} are left out, because it has no master"));
        }
        let selects_all = self.ids.is_empty() && self.flags == DeadLetterFlags::default();
        ensure!(selects_all || !errors.is_empty(), "{}", nothing_selected(&self.group));
        Ok((scan, print_preview(&errors)))
    }
}

pub(crate) async fn resend(admin: &Admin, options: &ResendOptions) -> Result<OutputTable> {
    let SelectionOptions { group, flags, ids, confirmation } = &options.selection;
    let body = options.body_file.as_deref().map(read_body_file).transpose()?;
    let mut states = vec![DeadLetterState::Open];
    states.extend(options.dismissed.then_some(DeadLetterState::Dismissed));
    let (scan, count) = options.selection.preview(admin, states).await?;
    ensure!(
        body.is_none() || count == 1,
        "nothing was done: --body-file needs exactly one dead letter, and {count} are selected; name it with --id"
    );
    // Scripts resend the dead letters of a key without --yes.
    let is_key_enough = flags.key.is_some() && (count == 1 || !std::io::stdin().is_terminal());
    if count > 0 && ids.is_empty() && !is_key_enough {
        confirmation.wait_for(&format!("group {group} will get {} again", dead_letters(count)), group)?;
    }
    let outcome = match body {
        Some(body) => scan.resend_corrected(body).await?,
        None => change(scan, DeadLetterAction::Resend, count).await?,
    };
    Ok(report(format!("group {group} gets {} again", dead_letters(outcome.changed)), "resent", &outcome))
}

pub(crate) async fn dismiss(admin: &Admin, options: &SelectionOptions) -> Result<OutputTable> {
    let SelectionOptions { group, confirmation, .. } = options;
    let (scan, count) = options.preview(admin, vec![DeadLetterState::Open]).await?;
    if count > 0 {
        confirmation.wait_for(&format!("group {group} will never handle {}", dead_letters(count)), group)?;
    }
    let outcome = change(scan, DeadLetterAction::Dismiss, count).await?;
    Ok(report(format!("dismissed {} of group {group}", dead_letters(outcome.changed)), "dismissed", &outcome))
}

/// Prints the dead letters that a deletion dismisses: all of a group, or those from one topic. The deletion does not depend on
/// it, because a user may lack the permission to read them.
pub(crate) async fn preview_dismissal(admin: &Admin, group: &str, topic: Option<&str>) {
    let filter = DeadLetterFilter { topic: topic.map(str::to_owned), ..DeadLetterFilter::default() };
    let errors = match admin.dead_letters(group, filter).await {
        Ok(mut scan) => scan.summarize().await,
        Err(error) => Err(error),
    };
    match errors.map(|errors| print_preview(&errors)) {
        Ok(0) => {}
        Ok(count) => note(format_args!("this dismisses {} of group {group}", dead_letters(count))),
        Err(error) => note(format_args!("this dismisses open dead letters, which could not be counted: {error}")),
    }
}

/// Prints the errors on stderr, where the question is, and returns the number of dead letters.
fn print_preview(errors: &[DeadLetterErrorGroup]) -> u64 {
    let (shown, more) = errors.split_at(errors.len().min(MAX_PREVIEWED_ERRORS));
    if !shown.is_empty() {
        error_table(shown).render(width()).lines().for_each(note);
    }
    if !more.is_empty() {
        note(format_args!("rarer errors that are not shown: {}", more.len()));
    }
    errors.iter().map(|error| error.count).sum()
}

async fn change(mut scan: DeadLetterScan<'_>, action: DeadLetterAction, count: u64) -> Result<DeadLetterOutcome> {
    let mut outcome = DeadLetterOutcome::default();
    let mut bar = ProgressBar::new(count);
    while !scan.is_done() {
        bar.show(outcome.changed + outcome.failed);
        let result = scan.change_next(action, &mut outcome).await;
        result.with_context(|| {
            format!("stopped after {} of {}; run the command again for the rest", outcome.changed, dead_letters(count))
        })?;
    }
    Ok(outcome)
}

/// `verb` names the field of the number in JSON.
fn report(done: String, verb: &str, outcome: &DeadLetterOutcome) -> OutputTable {
    let DeadLetterOutcome { changed, failed, failure } = outcome;
    let failure = failure.iter().map(|why| format!("{} could not be {verb}: {why}", dead_letters(*failed)));
    OutputTable::done(done).document(json!({ verb: changed, "failed": failed })).failures(failure.collect())
}

fn dead_letters(count: u64) -> String {
    if count == 1 { "1 dead letter".to_owned() } else { format!("{count} dead letters") }
}
