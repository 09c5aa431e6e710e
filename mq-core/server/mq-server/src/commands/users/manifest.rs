//! `mq user apply`: makes users match a file that declares them. Each change can be repeated, so a run that fails is run again.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use mq_auth::{Effect, PolicyType, Secret, UserStatus, UserTable, UserType};
use mq_protocol::body::{AclInfo, PolicyEntryInfo, PolicyInfo, Quotas, UserChange, UserDetails, UserInfo};
use mq_protocol::ids::UnixMillis;
use serde::Deserialize;

use super::acls::entries;
use super::target::{UserEdit, UserTarget, change_result};
use super::{read_secret, update_saved_credentials};
use crate::output::{OutputTable, note};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Manifest {
    users: BTreeMap<String, DeclaredUser>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct DeclaredUser {
    /// A relative path begins at the manifest's directory.
    secret_file: PathBuf,
    #[serde(default, rename = "super")]
    is_super: bool,
    #[serde(default)]
    disabled: bool,
    #[serde(default)]
    quotas: Quotas,
    #[serde(default)]
    acl: Vec<DeclaredEntry>,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct DeclaredEntry {
    actions: Vec<String>,
    resources: Vec<String>,
    decision: Option<Effect>,
    #[serde(default)]
    source_ips: Vec<String>,
}

/// `keep` is how long a replaced secret stays valid.
pub(super) async fn apply(target: &UserTarget, file: &Path, keep: Duration) -> Result<OutputTable> {
    let (table, secrets) =
        read(file).with_context(|| format!("cannot apply {}, so nothing was done", file.display()))?;
    let imported = target.import(&table).await?;
    let created: BTreeSet<String> = imported.into_iter().flat_map(|(_, users)| users.added).collect();
    for name in created {
        note(format_args!("user {name} is created"));
    }
    let existing = target.users(None).await?;
    // These users have no previous key, so the time does not matter.
    let mut wanted: Vec<UserDetails> = table.users().map(|user| user.details(UnixMillis(0))).collect();
    // Brokers reject a change that leaves no enabled Super user, so promotions go first.
    wanted.sort_by_key(|user| !table.get(&user.username).is_some_and(|user| user.is_super() && user.is_enabled()));
    for user in &wanted {
        let copies: Vec<&UserDetails> =
            existing.iter().map(|(_, copy)| copy).filter(|copy| copy.username == user.username).collect();
        let edits = edits(user, &copies);
        for edit in &edits {
            target.apply(edit).await?;
        }
        if !edits.is_empty() {
            note(format_args!("user {} is changed", user.username));
        }
    }
    // Brokers do not reveal secrets, so each one is set. That comes last, because one of them may sign these requests.
    for (name, secret) in &secrets {
        let change = UserChange {
            username: name.clone(),
            password: Some(secret.clone().into()),
            grace_period_ms: u64::try_from(keep.as_millis()).unwrap_or(u64::MAX),
            quotas: Quotas::default(),
        };
        target.edit(&UserEdit::Change(change), &format!("user {name} matches the file")).await?;
        update_saved_credentials(target, Some((name.as_str(), secret)), |saved| saved == Some(name.as_str()));
    }
    let names: BTreeSet<&String> = existing.iter().map(|(_, user)| &user.username).collect();
    for name in names.into_iter().filter(|name| !secrets.contains_key(*name)) {
        note(format_args!("user {name} is not in the file, and stays as it is"));
    }
    Ok(change_result(&format!("{} is applied", file.display())))
}

/// Returns the declared users with their secrets. Building a table checks them as a broker would, and normalizes their entries.
fn read(file: &Path) -> Result<(UserTable, BTreeMap<String, Secret>)> {
    let manifest: Manifest = serde_json::from_str(&mq_files::read_text(file)?)?;
    let directory = file.parent().unwrap_or(file);
    let mut table = UserTable::default();
    let mut secrets = BTreeMap::new();
    for (name, user) in manifest.users {
        let secret = read_secret(&directory.join(&user.secret_file), &format!("the secretFile of user {name}"))?;
        user.add_to(&mut table, &name, &secret).with_context(|| format!("user {name} is invalid"))?;
        secrets.insert(name, secret);
    }
    Ok((table, secrets))
}

impl DeclaredUser {
    fn add_to(&self, table: &mut UserTable, name: &str, secret: &Secret) -> Result<()> {
        let user_type = if self.is_super { UserType::Super } else { UserType::Normal };
        let status = if self.disabled { UserStatus::Disabled } else { UserStatus::Enabled };
        table.create_user(&UserInfo {
            username: name.to_owned(),
            password: Some(secret.clone().into()),
            user_type: Some(user_type.to_string()),
            user_status: Some(status.to_string()),
        })?;
        let change = UserChange { username: name.to_owned(), quotas: self.quotas, ..UserChange::default() };
        table.change_user(&change, UnixMillis(0))?;
        let declared: Vec<PolicyEntryInfo> = self.acl.iter().flat_map(DeclaredEntry::for_each_resource).collect();
        let count = declared.len();
        if count > 0 {
            let policies = vec![PolicyInfo { policy_type: None, entries: declared }];
            table.put_acl(&AclInfo { subject: format!("User:{name}"), policies })?;
        }
        let stored = table.get(name).map_or(0, |user| entries(&user.details(UnixMillis(0))).count());
        ensure!(stored == count, "its acl names a resource twice: put all actions on a resource into one entry");
        Ok(())
    }
}

impl DeclaredEntry {
    fn for_each_resource(&self) -> impl Iterator<Item = PolicyEntryInfo> {
        self.resources.iter().map(|resource| PolicyEntryInfo {
            resource: resource.clone(),
            actions: self.actions.clone(),
            source_ips: self.source_ips.clone(),
            decision: self.decision.unwrap_or(Effect::Allow).to_string(),
        })
    }
}

/// Returns the changes that make each broker's copy of a user equal to `wanted`, except for the secret. Entries are
/// added before others are removed, so that a right which both lists give is never missing.
fn edits(wanted: &UserDetails, copies: &[&UserDetails]) -> Vec<UserEdit> {
    let username = &wanted.username;
    let subject = format!("User:{username}");
    let mut edits = Vec::new();
    if !wanted.policies.is_empty() && copies.iter().any(|copy| copy.policies != wanted.policies) {
        edits.push(UserEdit::PutAcl(AclInfo { subject: subject.clone(), policies: wanted.policies.clone() }));
    }
    if copies.iter().any(|copy| copy.user_type != wanted.user_type || copy.user_status != wanted.user_status) {
        edits.push(UserEdit::Update(UserInfo {
            username: username.clone(),
            password: None,
            user_type: Some(wanted.user_type.clone()),
            user_status: Some(wanted.user_status.clone()),
        }));
    }
    let present: BTreeSet<_> = copies.iter().copied().flat_map(entry_keys).collect();
    for (policy, resource) in present.difference(&entry_keys(wanted)) {
        edits.push(UserEdit::DeleteAcl {
            subject: subject.clone(),
            policy_type: Some(policy.as_str()),
            resource: Some(resource.clone()),
        });
    }
    if copies.iter().any(|copy| copy.quotas != wanted.quotas) {
        // An absent limit would stay, and 0 removes it.
        let quotas = Quotas {
            messages_per_second: wanted.quotas.messages_per_second.or(Some(0)),
            bytes_per_second: wanted.quotas.bytes_per_second.or(Some(0)),
            connections: wanted.quotas.connections.or(Some(0)),
        };
        edits.push(UserEdit::Change(UserChange { username: username.clone(), quotas, ..UserChange::default() }));
    }
    edits
}

/// Returns what identifies each entry of a user: its policy and its resource.
fn entry_keys(user: &UserDetails) -> BTreeSet<(PolicyType, String)> {
    entries(user)
        .map(|(policy, entry)| (policy.parse().unwrap_or(PolicyType::Custom), entry.resource.clone()))
        .collect()
}
