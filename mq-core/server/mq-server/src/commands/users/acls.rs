//! `mq acl`: what each user may do.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::{Args, Subcommand};
use mq_auth::{Effect, PolicyType, Resource, import_plain_acl};
use mq_client::ClientError;
use mq_protocol::body::{AclInfo, PolicyEntryInfo, PolicyInfo, UserDetails};
use mq_protocol::codes::response;
use mq_protocol::header::ExplainAccess;

use super::target::{UserEdit, UserTarget, UserTargetOptions};
use crate::output::{OutputTable, note};

#[derive(Debug, Args)]
pub(crate) struct AclCommand {
    #[command(flatten)]
    target: UserTargetOptions,
    #[command(subcommand)]
    command: AclSubcommand,
}

#[derive(Debug, Subcommand)]
enum AclSubcommand {
    /// Allows actions on resources. To extend the user's entry for a resource, name its present actions too.
    Allow(EntryArguments),
    /// Denies actions on resources that a wider entry allows. To replace an entry, name its present actions too.
    Deny(EntryArguments),
    /// Removes a user's entry for a resource, or its whole access list.
    Remove {
        user: String,
        /// The resource, as `mq acl list` shows it.
        #[arg(required_unless_present = "all")]
        resource: Option<String>,
        /// Remove all entries.
        #[arg(long, conflicts_with = "resource")]
        all: bool,
        /// Remove the entry of the Default policy instead of the Custom one.
        #[arg(long)]
        default: bool,
    },
    /// Lists the entries of all users, or of one.
    List { user: Option<String> },
    /// Says whether a user may do something, and prints the entry that decides.
    Explain {
        user: String,
        /// Actions, separated by commas, of which one suffices.
        actions: String,
        /// One resource, such as Topic:orders.
        resource: String,
        /// The address from which the user connects [default: that of this command].
        #[arg(long, value_name = "IP")]
        source_ip: Option<IpAddr>,
    },
    /// Adds the users and permissions of a plain_acl.yml of RocketMQ's ACL 1.0. Existing users stay as they are.
    Import { file: PathBuf },
}

#[derive(Debug, Args)]
struct EntryArguments {
    user: String,
    /// Pub, Sub, Create, Update, Delete, Get, List or All, separated by commas.
    actions: String,
    /// Topic:NAME, Group:NAME or Cluster:NAME. A name may end with `*`, and `*` alone is every resource.
    #[arg(required = true)]
    resources: Vec<String>,
    /// Apply the entries only to these addresses or CIDR ranges, separated by commas [default: all].
    #[arg(long, value_name = "IPS", value_delimiter = ',')]
    source_ip: Vec<String>,
    /// Put the entries into the Default policy, which counts only if no entry of the Custom policy matches.
    #[arg(long)]
    default: bool,
}

pub(crate) async fn acl(command: &AclCommand) -> Result<OutputTable> {
    let target = command.target.open().await?;
    let changed = match &command.command {
        AclSubcommand::Allow(entries) => put(&target, entries, Effect::Allow).await?,
        AclSubcommand::Deny(entries) => put(&target, entries, Effect::Deny).await?,
        AclSubcommand::Remove { user, resource, default, .. } => {
            remove(&target, user, resource.as_deref(), policy_type(*default)).await?
        }
        AclSubcommand::List { user } => return list(&target, user.as_deref()).await,
        AclSubcommand::Explain { user, actions, resource, source_ip } => {
            let query = ExplainAccess {
                username: user.as_str().into(),
                resource: resource.as_str().into(),
                actions: actions.as_str().into(),
                source_ip: source_ip.map(|ip| ip.to_string().into()),
            };
            return explain(&target, &query).await;
        }
        AclSubcommand::Import { file } => import(&target, file).await?,
    };
    let outcome = target.ensure_complete().await;
    Ok(changed.with_outcome(outcome))
}

fn policy_type(is_default: bool) -> &'static str {
    if is_default { PolicyType::Default.as_str() } else { PolicyType::Custom.as_str() }
}

async fn put(target: &UserTarget, arguments: &EntryArguments, effect: Effect) -> Result<OutputTable> {
    let EntryArguments { user, actions, resources, source_ip, default } = arguments;
    let entry = |resource: &String| PolicyEntryInfo {
        resource: resource.clone(),
        actions: actions.split(',').map(|action| action.trim().to_owned()).collect(),
        source_ips: source_ip.clone(),
        decision: effect.to_string(),
    };
    let policy = PolicyInfo {
        policy_type: Some(policy_type(*default).to_owned()),
        entries: resources.iter().map(entry).collect(),
    };
    check_replacements(target, user, policy_type(*default), &policy.entries).await?;
    let acl = AclInfo { subject: format!("User:{user}"), policies: vec![policy] };
    target
        .edit(&UserEdit::PutAcl(acl), &format!("{user} has the entry {effect} {actions} for {}", resources.join(" ")))
        .await
}

/// A user has one entry for each resource. Fails if a new entry would drop a Deny, an action or the addresses of an old one.
async fn check_replacements(
    target: &UserTarget,
    user: &str,
    policy_type: &str,
    wanted: &[PolicyEntryInfo],
) -> Result<()> {
    let copies = match target.users(Some(user)).await {
        Ok(copies) => copies,
        Err(error) => match error.downcast_ref::<ClientError>() {
            // Apache's broker does not have this request.
            Some(ClientError::Call(call)) if call.code() == Some(response::REQUEST_CODE_NOT_SUPPORTED) => return Ok(()),
            _ => return Err(error),
        },
    };
    for new in wanted {
        let resource =
            Resource::parse(&new.resource).map_or_else(|_| new.resource.trim().to_owned(), |it| it.to_string());
        let names = |action: &str| new.actions.iter().any(|named| named.eq_ignore_ascii_case(action));
        let present = copies.iter().flat_map(|(_, copy)| entries(copy));
        for (_, old) in present.filter(|(policy, old)| *policy == policy_type && old.resource == resource) {
            let keeps_actions = names("All") || old.actions.iter().all(|action| names(action));
            let keeps_denial = old.decision == new.decision || new.decision == Effect::Deny.as_str();
            ensure!(
                keeps_actions && keeps_denial && old.source_ips == new.source_ips,
                "nothing was done: this would replace the entry {} {} of {user} for {resource}. To extend it, repeat its \
                 decision, actions and addresses (`mq acl list {user}`). To drop it, use `mq acl remove`. An Allow \
                 beside a Deny needs a wider resource, such as a prefix with *",
                old.decision,
                old.actions.join(",")
            );
        }
    }
    Ok(())
}

async fn remove(
    target: &UserTarget,
    user: &str,
    resource: Option<&str>,
    policy_type: &'static str,
) -> Result<OutputTable> {
    if let Some(resource) = resource {
        // A broker removes a missing entry without complaint, so a typing error would leave the right in place.
        let users = target.users(Some(user)).await?;
        let mut all = users.iter().flat_map(|(_, user)| entries(user));
        ensure!(
            all.any(|(policy, entry)| policy == policy_type && entry.resource == resource),
            "{user} has no {policy_type} entry for {resource} {}; `mq acl list {user}` shows the entries",
            target.description()
        );
    }
    let done = format!("{user} has no entry for {} any more", resource.unwrap_or("any resource"));
    let edit = UserEdit::DeleteAcl {
        subject: format!("User:{user}"),
        policy_type: Some(policy_type),
        resource: resource.map(Into::into),
    };
    target.edit(&edit, &done).await
}

/// Returns each entry with the type of its policy.
pub(crate) fn entries(user: &UserDetails) -> impl Iterator<Item = (&str, &PolicyEntryInfo)> {
    user.policies.iter().flat_map(|policy| {
        let name = policy.policy_type.as_deref().unwrap_or(PolicyType::Custom.as_str());
        policy.entries.iter().map(move |entry| (name, entry))
    })
}

async fn list(target: &UserTarget, name: Option<&str>) -> Result<OutputTable> {
    let mut table = OutputTable::new(&["user", "decision", "actions", "resource", "source ips", "policy", "broker"])
        .lists(&["actions", "source ips"], ",");
    for (broker, user) in target.users(name).await? {
        for (policy, entry) in entries(&user) {
            table.row([
                user.username.as_str().into(),
                entry.decision.as_str().into(),
                entry.actions.clone().into(),
                entry.resource.as_str().into(),
                entry.source_ips.clone().into(),
                policy.into(),
                broker.as_str().into(),
            ]);
        }
    }
    note(format_args!("the access lists {}:", target.description()));
    Ok(table)
}

async fn explain(target: &UserTarget, query: &ExplainAccess) -> Result<OutputTable> {
    let mut table = OutputTable::new(&["decision", "reason", "broker"]).prose(&["reason"]);
    for (broker, explanation) in target.explain(query).await? {
        let decision = if explanation.allowed { "allowed" } else { "denied" };
        table.row([decision.into(), explanation.reason.into(), broker.into()]);
    }
    note(format_args!("the decision {}:", target.description()));
    Ok(table)
}

async fn import(target: &UserTarget, file: &Path) -> Result<OutputTable> {
    let yaml = mq_files::read_commented_text(file, |text| import_plain_acl(text).ok().map(|parsed| parsed.users))
        .with_context(|| format!("cannot read {}", file.display()))?;
    let parsed = import_plain_acl(&yaml).with_context(|| format!("cannot import {}", file.display()))?;
    for warning in &parsed.warnings {
        note(format_args!("warning: {warning}"));
    }
    let mut table = OutputTable::new(&["user", "result", "broker"]);
    for (broker, imported) in target.import(&parsed.users).await? {
        for (names, result) in [(imported.added, "added"), (imported.skipped, "skipped: it exists")] {
            for name in names {
                table.row([name.into(), result.into(), broker.as_str().into()]);
            }
        }
    }
    Ok(table)
}
