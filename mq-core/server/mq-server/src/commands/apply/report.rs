//! Shows a plan: like a diff for people, and as a document for programs.

use serde_json::{Value, json};

use super::plan::{Action, Change, Plan};
use super::settings::Difference;
use super::state::ClusterState;
use crate::output::OutputTable;

/// A line names at most this many topics, groups or users. JSON has all.
const MAX_NAMES: usize = 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Planned,
    Applied,
}

pub(super) fn table(plan: &Plan, state: &ClusterState, outcome: Outcome) -> OutputTable {
    let brokers = state.masters.len().max(state.users.len());
    let mut lines: Vec<String> = plan.changes.iter().flat_map(|change| describe(change, brokers)).collect();
    for (kind, names) in &plan.unlisted {
        lines.push(format!("{kind}s that are not in the file, and stay as they are: {}", some_names(names)));
    }
    if outcome == Outcome::Planned && plan.users.sets_secrets() {
        lines.push("secret keys are not compared, because brokers do not reveal them".to_owned());
    }
    let created = plan.changes.iter().filter(|change| change.action == Action::Create).count();
    let updated = plan.changes.len() - created;
    let done = match outcome {
        _ if plan.changes.is_empty() => "no differences".to_owned(),
        Outcome::Planned => format!("{created} to create, {updated} to change"),
        Outcome::Applied => format!("{created} created, {updated} changed"),
    };
    let applied = outcome == Outcome::Applied;
    let document = json!({"done": done, "applied": applied, "changes": plan.changes, "unlisted": plan.unlisted});
    lines.push(done);
    OutputTable::report(lines.join("\n"), document)
}

/// Names the brokers only if the change is not for all.
pub(super) fn describe(change: &Change, all_brokers: usize) -> Vec<String> {
    let Change { kind, name, action, brokers, settings, losses } = change;
    let sign = if *action == Action::Create { '+' } else { '~' };
    let place = if brokers.len() < all_brokers { format!(" on {}", brokers.join(", ")) } else { String::new() };
    let mut lines = vec![format!("{sign} {kind} {name}{place}")];
    for Difference { setting, from, to } in settings {
        lines.push(match action {
            Action::Create => format!("    {setting}: {}", text(to)),
            Action::Update => format!("    {setting}: {} -> {}", text(from), text(to)),
        });
    }
    lines.extend(losses.iter().map(|loss| format!("  ! can lose messages: {loss}")));
    lines
}

pub(super) fn some_names(names: &[String]) -> String {
    let shown = names[..names.len().min(MAX_NAMES)].join(", ");
    if names.len() > MAX_NAMES { format!("{shown} and {} more", names.len() - MAX_NAMES) } else { shown }
}

fn text(value: &Value) -> String {
    match value {
        Value::Null => "(not set)".to_owned(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}
