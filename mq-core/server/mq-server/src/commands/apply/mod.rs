//! `mq apply`: makes topics, groups and users match a file. `mq user apply` and the imports of `mq admin` take the same steps:
//! read the file, read the brokers, plan, and change. Each change can be repeated, so a run that fails is run again.

mod definition;
mod export;
mod groups;
mod manifest;
mod mqadmin;
mod plan;
mod report;
mod settings;
mod state;
mod topics;
mod unique_keys;
mod users;

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use clap::Args;
use mq_admin::Admin;

use super::DIFFERENT;
use super::users::UserTarget;
use crate::options::connection::CommonOptions;
use crate::options::time::parse_duration;
use crate::output::{OutputTable, note};
pub(crate) use export::export;
use manifest::{Desired, Manifest};
use plan::Plan;
use report::Outcome;
use state::ClusterState;

/// So many groups with the longest names and retry intervals fit into one change of the catalog.
const DEFINITIONS_PER_REQUEST: usize = 500;

#[derive(Debug, Args)]
pub(crate) struct ApplyOptions {
    /// A JSON file with `topics`, `groups` and `users`, such as `mq export` prints.
    ///
    /// docs/operate/administration.md lists the fields. Settings without a field stay, such as a pause, and `mq export`
    /// names them on stderr.
    ///
    /// The whole file is checked before the first change. If a broker still rejects a change, the earlier ones stay, so
    /// correct the cause and run the command again. While a broker is down, a file with topics or groups changes
    /// nothing.
    file: PathBuf,
    /// Print the differences, and change nothing. The exit status is 0 without differences, 3 with some, and 1 if the file
    /// would be rejected.
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    loss: LossFlag,
    /// Accept a replaced secret, too, for this long, such as 1h [default: it ends at once].
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    keep: Option<Duration>,
    #[command(flatten)]
    common: CommonOptions,
}

#[derive(Debug, Args)]
pub(super) struct LossFlag {
    /// Also make changes that can lose messages, such as fewer queues or a shorter retention.
    #[arg(long)]
    accept_loss: bool,
}

/// One application of a file.
#[derive(Default)]
struct Run<'a> {
    /// `None`: the file has no topics and no groups.
    admin: Option<&'a Admin>,
    /// `None`: the file has no users.
    users: Option<&'a UserTarget>,
    is_dry: bool,
    accepts_loss: bool,
    /// How long a replaced secret stays valid.
    keep: Duration,
}

pub(crate) async fn run(options: &ApplyOptions) -> Result<OutputTable> {
    Box::pin(apply_to_cluster(options)).await.map_err(|error| options.common.with_hint(error))
}

async fn apply_to_cluster(options: &ApplyOptions) -> Result<OutputTable> {
    let ApplyOptions { file, dry_run, loss, keep, common } = options;
    let desired = Manifest::read(file).and_then(|manifest| manifest.load(file)).with_context(|| nothing_done(file))?;
    let admin = common.connect().await?;
    let users = if desired.users.is_empty() { None } else { Some(Box::pin(UserTarget::connect(common)).await?) };
    if *dry_run && let Some(users) = &users {
        let absent = users.absent_brokers();
        ensure!(absent.is_empty(), "cannot compare the users of {}, which has no registered master", absent.join(", "));
    }
    let has_definitions = !desired.topics.is_empty() || !desired.groups.is_empty();
    let run = Run {
        admin: has_definitions.then_some(&admin),
        users: users.as_ref(),
        is_dry: *dry_run,
        accepts_loss: loss.accept_loss,
        keep: keep.unwrap_or_default(),
    };
    let table = Box::pin(run.apply(file, &desired)).await?;
    match &users {
        Some(users) if !*dry_run => Ok(table.with_outcome(Box::pin(users.ensure_complete()).await)),
        _ => Ok(table),
    }
}

/// `mq user apply`, which also works on a store's files.
pub(super) async fn apply_users(target: &UserTarget, file: &Path, keep: Duration) -> Result<OutputTable> {
    let mut desired =
        Manifest::read(file).and_then(|manifest| manifest.load(file)).with_context(|| nothing_done(file))?;
    if !desired.topics.is_empty() || !desired.groups.is_empty() {
        note("the file's topics and groups are left out: `mq apply` applies them");
        desired = Desired { users: desired.users, ..Desired::default() };
    }
    let run = Run { users: Some(target), keep, ..Run::default() };
    Box::pin(run.apply(file, &desired)).await
}

/// `mq admin topic import`.
pub(super) async fn import_topics(admin: &Admin, file: &Path, loss: &LossFlag) -> Result<OutputTable> {
    let desired = Desired { topics: mqadmin::read(file).with_context(|| nothing_done(file))?, ..Desired::default() };
    let run = Run { admin: Some(admin), accepts_loss: loss.accept_loss, ..Run::default() };
    Box::pin(run.apply(file, &desired)).await
}

/// `mq admin group import`.
pub(super) async fn import_groups(admin: &Admin, file: &Path, loss: &LossFlag) -> Result<OutputTable> {
    let desired = Desired { groups: mqadmin::read(file).with_context(|| nothing_done(file))?, ..Desired::default() };
    let run = Run { admin: Some(admin), accepts_loss: loss.accept_loss, ..Run::default() };
    Box::pin(run.apply(file, &desired)).await
}

fn nothing_done(file: &Path) -> String {
    format!("cannot apply {}, so nothing was done", file.display())
}

impl Run<'_> {
    async fn apply(&self, file: &Path, desired: &Desired) -> Result<OutputTable> {
        let state = Box::pin(self.read_state(desired)).await.with_context(|| nothing_done(file))?;
        let plan = Plan::new(desired, &state).with_context(|| nothing_done(file))?;
        if plan.can_lose_messages() && !self.accepts_loss {
            let refusal = anyhow!("nothing was done, because a change can lose messages: --accept-loss allows it");
            return Ok(report::table(&plan, &state, Outcome::Planned).with_outcome(Err(refusal)));
        }
        if self.is_dry {
            let status = if plan.changes.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(DIFFERENT) };
            return Ok(report::table(&plan, &state, Outcome::Planned).with_exit_code(status));
        }
        Box::pin(self.change(&plan))
            .await
            .with_context(|| format!("{} may be applied in part, so run the command again", file.display()))?;
        Ok(report::table(&plan, &state, Outcome::Applied))
    }

    async fn read_state(&self, desired: &Desired) -> Result<ClusterState> {
        let mut state = ClusterState::default();
        if let Some(admin) = self.admin {
            state = Box::pin(ClusterState::read_definitions(admin)).await?;
            Box::pin(state.require_visible(admin, desired)).await?;
        }
        if let Some(target) = self.users {
            note(format_args!("the users are {}", target.description()));
            state.users = Box::pin(target.tables()).await?;
        }
        Ok(state)
    }

    /// Groups come first, or a consumer of a new topic would create its group without the settings. Users come last, because
    /// the caller's own rights and secret may change.
    async fn change(&self, plan: &Plan) -> Result<()> {
        if let Some(admin) = self.admin {
            for groups in plan.groups.chunks(DEFINITIONS_PER_REQUEST) {
                Box::pin(admin.put_groups(groups.to_vec())).await?;
            }
            for topics in plan.topics.chunks(DEFINITIONS_PER_REQUEST) {
                Box::pin(admin.put_topics(topics.to_vec())).await?;
            }
        }
        if let Some(target) = self.users {
            Box::pin(plan.users.send(target, self.keep)).await?;
        }
        Ok(())
    }
}
