//! `mq admin kv`: the key-value configuration of the name servers.

use anyhow::Result;
use clap::Subcommand;
use mq_admin::Admin;

use crate::output::OutputTable;

#[derive(Debug, Subcommand)]
pub(super) enum KvSubcommand {
    /// Lists the keys of a namespace.
    List { namespace: String },
    /// Sets a key at every name server.
    Put { namespace: String, key: String, value: String },
    /// Deletes a key at every name server.
    Delete { namespace: String, key: String },
}

pub(super) async fn kv(admin: &Admin, command: &KvSubcommand) -> Result<OutputTable> {
    match command {
        KvSubcommand::List { namespace } => {
            let mut table = OutputTable::new(&["key", "value"]);
            for (key, value) in admin.kv(namespace).await? {
                table.row([key.into(), value.into()]);
            }
            Ok(table)
        }
        KvSubcommand::Put { namespace, key, value } => {
            admin.put_kv(namespace, key, value).await?;
            Ok(OutputTable::done(format!("{key} of {namespace} is set")))
        }
        KvSubcommand::Delete { namespace, key } => {
            let existed = contains_key(admin, namespace, key).await?;
            admin.delete_kv(namespace, key).await?;
            Ok(OutputTable::deleted(format!("{key} of {namespace}"), existed))
        }
    }
}

pub(super) async fn contains_key(admin: &Admin, namespace: &str, key: &str) -> Result<bool> {
    Ok(admin.kv(namespace).await?.into_iter().any(|(known, _)| known == key))
}
