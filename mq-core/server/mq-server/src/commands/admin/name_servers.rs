//! `mq admin namesrv`: settings of the name servers, and the members of their controller.

use anyhow::{Result, ensure};
use clap::Subcommand;
use mq_admin::Admin;
use mq_protocol::group::ControllerMemberChange;

use super::{parse_key_value, typed_value};
use crate::output::OutputTable;

#[derive(Debug, Subcommand)]
pub(super) enum NamesrvSubcommand {
    /// Shows the settings of each name server.
    Config {
        /// Only keys that contain this.
        filter: Option<String>,
    },
    /// Changes settings of every name server. A name server with --controller or --kv-config keeps them for its next start.
    Set {
        #[arg(required = true, value_name = "KEY=VALUE", value_parser = parse_key_value)]
        settings: Vec<(String, String)>,
    },
    /// Adds a running name server to the controller. It gets a copy of the state, and then votes.
    Add {
        /// The `host:port` of the name server, as in its --peers.
        address: String,
    },
    /// Removes a name server from the controller. It need not be running.
    Remove {
        /// The `host:port` of the name server, as in --peers.
        address: String,
    },
}

pub(super) async fn namesrv(admin: &Admin, command: &NamesrvSubcommand) -> Result<OutputTable> {
    match command {
        NamesrvSubcommand::Config { filter } => {
            let mut table = OutputTable::new(&["name server", "key", "value"]);
            let wanted = |key: &str| filter.as_ref().is_none_or(|part| key.contains(part.as_str()));
            for (address, settings) in admin.name_server_settings().await? {
                for (key, value) in settings.into_iter().filter(|(key, _)| wanted(key)) {
                    table.row([address.as_str().into(), key.into(), typed_value(value)]);
                }
            }
            Ok(table)
        }
        NamesrvSubcommand::Set { settings } => {
            let responses = admin.change_name_server_settings(settings).await?;
            let line = |(address, remark)| format!("{address}: changed. {remark}").trim_end().to_owned();
            Ok(OutputTable::done_lines(responses.into_iter().map(line).collect()))
        }
        NamesrvSubcommand::Add { address } => {
            let (has_changed, members) = change_members(admin, ControllerMemberChange::Add(address.clone())).await?;
            let outcome = if has_changed { "is added" } else { "is a member already" };
            Ok(OutputTable::done(format!("{address} {outcome}; every name server needs --peers '{members}'")))
        }
        NamesrvSubcommand::Remove { address } => {
            let (has_changed, members) = change_members(admin, ControllerMemberChange::Remove(address.clone())).await?;
            ensure!(has_changed, "{address} is not a member of the controller; its members are {members}");
            Ok(OutputTable::done(format!("{address} is removed; stop it, and give the others --peers '{members}'")))
        }
    }
}

/// Returns whether the members have changed, and their list in the form of `--peers`.
async fn change_members(admin: &Admin, change: ControllerMemberChange) -> Result<(bool, String)> {
    let members = admin.change_controller_members(&change).await?;
    Ok((members.has_changed, Vec::from_iter(members.addresses).join(";")))
}
