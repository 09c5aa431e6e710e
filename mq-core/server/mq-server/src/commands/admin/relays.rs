//! `mq admin relay`: the relays that the brokers know, and the backlogs that they report.

use anyhow::Result;
use clap::Subcommand;
use mq_admin::{Admin, RelayedOutbox};
use mq_protocol::body::{KnownOutbox, OutboxId, RelayQuery};
use serde_json::Value;

use crate::output::{OutputTable, timestamp};

#[derive(Debug, Subcommand)]
pub(super) enum RelaySubcommand {
    /// Lists each relay's databases and producer groups with their backlogs, and the outboxes that lack a relay.
    List,
    /// Stops reporting the missing relay of a retired outbox. Brokers forget an outbox by themselves after seven days.
    Forget {
        group: String,
        /// The id of the database, as `list` prints it.
        database: String,
    },
}

pub(super) async fn relay(admin: &Admin, command: &RelaySubcommand) -> Result<OutputTable> {
    match command {
        RelaySubcommand::List => list(admin).await,
        RelaySubcommand::Forget { group, database } => {
            let was_known = admin.forget_outbox(&OutboxId { group: group.clone(), database: database.clone() }).await?;
            Ok(OutputTable::deleted(format!("the brokers' entry for the outbox of {group} in {database}"), was_known))
        }
    }
}

async fn list(admin: &Admin) -> Result<OutputTable> {
    let survey = admin.survey_relays(&admin.masters().await?, &RelayQuery::OldestRows).await?;
    let columns = ["group", "database", "database id", "relay", "rows", "rejected", "oldest row seconds", "problem"];
    let mut table = OutputTable::new(&columns).prose(&["problem"]).optional(&["relay"]);
    let rivals = survey.rival_leaders().concat();
    let mut unserved = Vec::new();
    for outbox @ RelayedOutbox { group: served, client_id, database } in &survey.outboxes {
        let backlog_cells = |group: &str| match database.backlogs.get(group) {
            Some(backlog) => [backlog.rows, backlog.rejected_rows, backlog.oldest_row_age_ms / 1000].map(Value::from),
            None => [const { Value::Null }; 3],
        };
        let mut add = |group: &str, relay: Option<&str>, problem: Option<&str>| {
            let names = [group.into(), database.name.as_str().into(), database.id.clone().into(), relay.into()];
            table.row(names.into_iter().chain(backlog_cells(group)).chain([problem.into()]));
        };
        let has_rival = rivals.iter().any(|rival| std::ptr::eq(*rival, outbox));
        let rivalry = has_rival.then_some("another relay leads too, so one of them has a copy of the database");
        let has_rejected_rows = database.backlogs.get(served).is_some_and(|backlog| backlog.rejected_rows > 0);
        let rejection = has_rejected_rows.then_some("rejected rows wait; `mq outbox list --rejected` shows them");
        add(served, Some(client_id), database.error.as_deref().or(rivalry).or(rejection));
        for group in database.backlogs.keys().filter(|group| survey.is_unserved(database, group)) {
            let id = OutboxId { group: group.clone(), database: database.id.clone().unwrap_or_default() };
            if !unserved.contains(&id) {
                add(group, None, Some("no relay serves this producer group"));
                unserved.push(id);
            }
        }
    }
    let mut add_absent = |group: &str, id: Option<&str>, relay: Option<&str>, problem: String| {
        let names = [group.into(), Value::Null, id.into(), relay.into()];
        table.row(names.into_iter().chain([const { Value::Null }; 3]).chain([problem.into()]));
    };
    for (relay, error) in &survey.silent {
        add_absent(&relay.group, None, Some(&relay.client_id), error.clone());
    }
    for KnownOutbox { outbox, seen_at } in survey.abandoned.iter().filter(|known| !unserved.contains(&known.outbox)) {
        let problem =
            format!("its relay was last seen on {} at {}", timestamp::date(*seen_at), timestamp::time_of_day(*seen_at));
        add_absent(&outbox.group, Some(&outbox.database), None, problem);
    }
    let remark = if survey.is_unsupported {
        "Apache's broker does not list relays"
    } else if survey.is_restricted {
        "your user lacks Get on the cluster, so this list has only the groups on which it has Get"
    } else if table.is_empty() {
        "no relay is connected"
    } else {
        ""
    };
    Ok(table.remark(remark))
}
