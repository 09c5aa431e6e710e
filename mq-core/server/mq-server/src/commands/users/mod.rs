//! `mq user`: users, their secrets and their quotas. A generated secret goes to stdout once, and nothing else ever shows one.

mod acls;
mod target;

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};
use mq_auth::{Secret, UserStatus, UserType};
use mq_client::ClientError;
use mq_protocol::body::{Quotas, UserChange, UserInfo};
use serde_json::Value;

use super::apply::apply_users;
use crate::options::confirmation::ConfirmationFlag;
use crate::options::credentials::SavedCredentials;
use crate::options::time::parse_duration;
use crate::output::{OutputFormat, OutputTable, note, timestamp};
pub(super) use acls::entries;
pub(crate) use acls::{AclCommand, acl};
use target::UserTargetOptions;
pub(super) use target::{UserEdit, UserTarget};

/// A longer file is no secret, but a mistake.
const MAX_SECRET_BYTES: usize = 1024;

#[derive(Debug, Args)]
pub(crate) struct UserCommand {
    #[command(flatten)]
    target: UserTargetOptions,
    #[command(subcommand)]
    command: UserSubcommand,
}

#[derive(Debug, Subcommand)]
enum UserSubcommand {
    /// Creates a user, and prints its secret key. A normal user may do nothing until `mq acl allow` says so.
    Add {
        /// The user's name, which clients call the access key.
        name: String,
        /// Give the user all rights. On a local store, the tools of this OS user then sign as it.
        #[arg(long = "super")]
        is_super: bool,
        #[command(flatten)]
        secret: SecretSource,
    },
    /// Applies only the users of a file for `mq apply`, also to a stopped store. Other users stay.
    Apply {
        file: PathBuf,
        /// Accept a replaced secret, too, for this long, such as 1h [default: it ends at once].
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        keep: Option<Duration>,
    },
    /// Lists the users with their type, status and quotas.
    List,
    /// Rejects a user's requests from now on, also on open connections.
    Disable { name: String },
    /// Accepts a disabled user's requests again.
    Enable { name: String },
    /// Replaces a user's secret key, and prints the new one.
    Rotate {
        name: String,
        /// Accept the old secret, too, for this long, such as 1h [default: it ends at once].
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        keep: Option<Duration>,
        #[command(flatten)]
        secret: SecretSource,
    },
    /// Deletes a user with its access list.
    Remove {
        name: String,
        #[command(flatten)]
        confirmation: ConfirmationFlag,
    },
    /// Limits a user on each broker. 0 removes a limit, and the limits that are not given stay.
    Quota {
        name: String,
        #[command(flatten)]
        limits: QuotaFlags,
    },
}

#[derive(Debug, Args)]
struct SecretSource {
    /// Read the new secret key from this file, or from stdin with `-` [default: generate one].
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
}

#[derive(Debug, Args)]
#[group(required = true, multiple = true)]
struct QuotaFlags {
    /// Messages that it may send each second.
    #[arg(long, value_name = "COUNT")]
    messages_per_second: Option<u64>,
    /// Bytes that it may send each second.
    #[arg(long, value_name = "BYTES")]
    bytes_per_second: Option<u64>,
    /// Connections that it may have open.
    #[arg(long, value_name = "COUNT")]
    connections: Option<u64>,
}

/// Prints the result before it makes any further request, so that a new secret is not lost.
pub(crate) async fn user(command: &UserCommand, output: OutputFormat) -> Result<()> {
    let target = command.target.open().await?;
    match &command.command {
        UserSubcommand::Add { name, is_super, secret } => add(&target, name, *is_super, secret, output).await,
        UserSubcommand::Apply { file, keep } => {
            apply_users(&target, file, keep.unwrap_or_default()).await?.print(output)
        }
        UserSubcommand::List => return list(&target).await?.print(output),
        UserSubcommand::Disable { name } => {
            set_status(&target, name, UserStatus::Disabled, "disabled").await?.print(output)
        }
        UserSubcommand::Enable { name } => {
            set_status(&target, name, UserStatus::Enabled, "enabled").await?.print(output)
        }
        UserSubcommand::Rotate { name, keep, secret } => {
            rotate(&target, name, keep.unwrap_or_default(), secret, output).await
        }
        UserSubcommand::Remove { name, confirmation } => {
            ensure!(!target.users(Some(name)).await?.is_empty(), "there is no user {name} {}", target.description());
            confirmation.wait_for("This deletes the user and its access list", name)?;
            let removed = target.edit(&UserEdit::Delete(name.clone()), &format!("user {name} is removed")).await?;
            update_saved_credentials(&target, None, |saved| saved == Some(name));
            removed.print(output)
        }
        UserSubcommand::Quota { name, limits } => {
            let QuotaFlags { messages_per_second, bytes_per_second, connections } = *limits;
            let quotas = Quotas { messages_per_second, bytes_per_second, connections };
            let change = UserChange { username: name.clone(), quotas, ..UserChange::default() };
            target.edit(&UserEdit::Change(change), &format!("the quotas of {name} are changed")).await?.print(output)
        }
    }?;
    target.ensure_complete().await
}

async fn add(
    target: &UserTarget,
    name: &str,
    is_super: bool,
    source: &SecretSource,
    output: OutputFormat,
) -> Result<()> {
    let secret = source.read()?;
    let user_type = if is_super { UserType::Super } else { UserType::Normal };
    let user = UserInfo {
        username: name.to_owned(),
        password: Some(secret.clone().into()),
        user_type: Some(user_type.to_string()),
        user_status: None,
    };
    let added = target.edit(&UserEdit::Create(user), &format!("user {name} is added")).await;
    source.show(added, name, &secret, output)?;
    if is_super {
        // A second Super user is usually for somebody else, so it does not replace a saved one that still exists.
        let users = target.users(None).await.unwrap_or_default();
        let exists = |saved: &str| users.iter().any(|(_, user)| user.username == saved);
        update_saved_credentials(target, Some((name, &secret)), |saved| {
            saved.is_none_or(|saved| saved == name || !exists(saved))
        });
    }
    Ok(())
}

async fn rotate(
    target: &UserTarget,
    name: &str,
    keep: Duration,
    source: &SecretSource,
    output: OutputFormat,
) -> Result<()> {
    let secret = source.read()?;
    let change = UserChange {
        username: name.to_owned(),
        password: Some(secret.clone().into()),
        grace_period_ms: u64::try_from(keep.as_millis()).unwrap_or(u64::MAX),
        quotas: Quotas::default(),
    };
    let rotated = target.edit(&UserEdit::Change(change), &format!("the secret key of {name} is replaced")).await;
    source.show(rotated, name, &secret, output)?;
    update_saved_credentials(target, Some((name, &secret)), |saved| saved == Some(name));
    Ok(())
}

async fn set_status(target: &UserTarget, name: &str, status: UserStatus, state: &str) -> Result<OutputTable> {
    let user = UserInfo { username: name.to_owned(), user_status: Some(status.to_string()), ..UserInfo::default() };
    target.edit(&UserEdit::Update(user), &format!("user {name} is {state}")).await
}

async fn list(target: &UserTarget) -> Result<OutputTable> {
    let columns = ["user", "type", "status", "messages/s", "bytes/s", "connections", "old secret until", "broker"];
    let mut table = OutputTable::new(&columns).times(&["old secret until"]);
    for (broker, user) in target.users(None).await? {
        table.row([
            user.username.into(),
            user.user_type.into(),
            user.user_status.into(),
            user.quotas.messages_per_second.into(),
            user.quotas.bytes_per_second.into(),
            user.quotas.connections.into(),
            user.previous_key_expires_at.map_or(Value::Null, timestamp::format),
            broker.into(),
        ]);
    }
    note(format_args!("the users {}:", target.description()));
    Ok(table)
}

/// Saves or forgets the credentials of the target's store, if `is_due` says so of the user that is saved now. The change itself is
/// done by then, so a failure is only a warning.
pub(super) fn update_saved_credentials(
    target: &UserTarget,
    user: Option<(&str, &Secret)>,
    is_due: impl FnOnce(Option<&str>) -> bool,
) {
    let Some(store) = &target.credentials_store else { return };
    let updated = SavedCredentials::load().and_then(|saved| {
        if !is_due(saved.user_of(store)) {
            return Ok(());
        }
        let path = saved.save(store, user.map(|(name, secret)| (name, secret.expose())))?;
        if let Some((name, _)) = user {
            note(format_args!(
                "your `mq` commands sign as {name} at this store's server, with the credentials in {}",
                path.display()
            ));
        }
        Ok(())
    });
    if let Err(error) = updated {
        note(format_args!("warning: the saved credentials were not updated: {error:#}"));
    }
}

impl SecretSource {
    fn read(&self) -> Result<Secret> {
        let Some(path) = &self.secret_file else { return Ok(Secret::generate()) };
        read_secret(path, "the file of --secret-file")
    }

    /// Prints the result of the change, or a generated secret if some broker may have taken it. Fails if the change has failed.
    fn show(&self, outcome: Result<OutputTable>, name: &str, secret: &Secret, output: OutputFormat) -> Result<()> {
        let may_have_happened =
            |error: &anyhow::Error| error.downcast_ref::<ClientError>().is_some_and(ClientError::may_have_happened);
        if self.secret_file.is_some() || outcome.as_ref().is_err_and(|error| !may_have_happened(error)) {
            return outcome?.print(output);
        }
        note("the secret key is shown only this once:");
        let line = match output {
            OutputFormat::Table => secret.expose().to_owned(),
            OutputFormat::Json => serde_json::json!({ "accessKey": name, "secretKey": secret.expose() }).to_string(),
        };
        writeln!(std::io::stdout(), "{line}").context("cannot print the secret key; `mq user rotate` makes another")?;
        outcome.map(drop).context(
            "some brokers may lack this secret key: repeat the command for them with --broker and --secret-file",
        )
    }
}

/// Errors name the file by `description` and not by its path, because a user may have given the secret itself.
pub(super) fn read_secret(path: &Path, description: &str) -> Result<Secret> {
    let text =
        if path == Path::new("-") { mq_files::read_text_from(std::io::stdin()) } else { mq_files::read_text(path) };
    let text = text.with_context(|| format!("cannot read {description}"))?;
    let secret = text.trim_end_matches('\n');
    ensure!(
        !secret.trim().is_empty() && !secret.contains('\n') && text.len() <= MAX_SECRET_BYTES,
        "{description} must have one line of at most {MAX_SECRET_BYTES} bytes"
    );
    Ok(secret.into())
}
