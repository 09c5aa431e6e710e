//! `mq cluster`: converts the store of a stopped broker to the first replica of a group, or back to a standalone store.

use anyhow::{Context, Result};
use clap::{Args, Subcommand};
use serde_json::json;

use crate::options::settings::{self, BrokerConfigOptions};
use crate::output::OutputTable;
use crate::store_directory::make_new_files_private;

#[derive(Debug, Args)]
pub(crate) struct ClusterDirectoryCommand {
    #[command(subcommand)]
    command: ClusterDirectorySubcommand,
}

#[derive(Debug, Subcommand)]
enum ClusterDirectorySubcommand {
    /// Bootstraps a replica group from this store at its next start. The group keeps the store's messages, and all
    /// other replicas start empty. `mq admin cluster bootstrap` creates a group without messages.
    Init(BrokerConfigOptions),
    /// Converts a replica's store to a standalone store, and keeps its whole log.
    Release(BrokerConfigOptions),
}

pub(crate) fn run(command: &ClusterDirectoryCommand) -> Result<OutputTable> {
    make_new_files_private();
    let (ClusterDirectorySubcommand::Init(store) | ClusterDirectorySubcommand::Release(store)) = &command.command;
    let config = settings::load(store)?;
    let (directory, group) = (config.store_root.display(), &config.broker_name);
    match command.command {
        ClusterDirectorySubcommand::Init(_) => {
            let (last, end) =
                mq_broker::bootstrap_group(&config).with_context(|| format!("{directory} cannot bootstrap a group"))?;
            let text = format!(
                "{directory} bootstraps the group {group}; its log ends at {end}, in epoch {}\n\
                 start it with enableControllerMode=true, and start the other replicas in the same way on empty directories",
                last.epoch
            );
            let document = json!({"store": directory.to_string(), "group": group, "logTo": end, "epoch": last.epoch});
            Ok(OutputTable::report(text, document))
        }
        ClusterDirectorySubcommand::Release(_) => {
            mq_broker::release_replica(&config).with_context(|| format!("{directory} cannot be released"))?;
            let text = format!(
                "{directory} is a standalone store now; start it without enableControllerMode\n\
                 stop the other replicas of {group} first, or give this broker another brokerName"
            );
            Ok(OutputTable::report(text, json!({"store": directory.to_string(), "group": group})))
        }
    }
}
