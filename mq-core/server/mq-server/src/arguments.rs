//! The command line of `mq`.

use std::path::PathBuf;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::aot::Shell;
use mq_process::log::LogOptions;

use crate::commands::admin::AdminOptions;
use crate::commands::apply::ApplyOptions;
use crate::commands::bench::BenchOptions;
use crate::commands::cert::CertCommand;
use crate::commands::cluster::ClusterDirectoryCommand;
use crate::commands::crash_test::CrashTestOptions;
use crate::commands::doctor::DoctorOptions;
use crate::commands::explain::ExplainOptions;
use crate::commands::outbox::OutboxCommand;
use crate::commands::probe::ProbeOptions;
use crate::commands::store::StoreCommand;
use crate::commands::tier::TierCommand;
use crate::commands::users::{AclCommand, UserCommand};
use crate::options::connection::CommonOptions;
use crate::options::environment;
use crate::options::servers::{BrokerOptions, NamesrvOptions, UpOptions};
use crate::serving::console::ConsoleArguments;
use crate::serving::relay::RelayArguments;

/// A message broker with transactional messages, for Apache RocketMQ's clients and tools.
#[derive(Debug, Parser)]
#[command(name = "mq", version)]
pub struct Arguments {
    #[command(subcommand)]
    pub(crate) command: Command,
    /// Print the result as JSON. Progress and remarks go to stderr.
    #[arg(long, global = true)]
    pub(crate) json: bool,
    /// End at once when stdin closes. `mq up --nodes` starts its children with this flag.
    #[arg(long, hide = true)]
    pub(crate) end_with_parent: bool,
    #[command(flatten)]
    pub(crate) log: LogOptions,
}

impl Arguments {
    /// Returns all commands, with the variables of their flags.
    pub(crate) fn definition() -> clap::Command {
        environment::with_variables(Self::command(), &[])
    }

    /// Starts the log. A restore opens a broker, whose INFO lines would hide the result.
    pub fn init_log(&self) {
        match &self.command {
            Command::Store(command) if command.is_restore() => self.log.init_quiet(),
            // Its brokers would warn about each crash of their client.
            Command::CrashTest(_) => self.log.init_errors_only(),
            _ => self.log.init(),
        }
    }

    /// Parses the command line and the environment of this process.
    pub fn from_process() -> Result<Self, clap::Error> {
        let matches = Self::definition().try_get_matches()?;
        let set_keys = environment::set_keys(&matches);
        if set_keys.is_empty() {
            return Self::from_arg_matches(&matches);
        }
        Self::from_arg_matches(&environment::with_variables(Self::command(), &set_keys).try_get_matches()?)
    }
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Starts a name server, which tells clients the brokers of a topic.
    Namesrv(NamesrvOptions),
    /// Starts a broker.
    Broker(BrokerOptions),
    /// Starts a name server, a broker and the console, with --database also a relay. --nodes 3 or --brokers 2 starts replica groups.
    Up(UpOptions),
    /// Starts a relay, which publishes the rows that services insert into checkback_outbox, and deletes old marker and inbox rows.
    Relay(RelayArguments),
    /// Works on a service's database: lists, retries and discards the rows of its outbox, and prints the SQL of its tables.
    #[command(subcommand)]
    Outbox(OutboxCommand),
    /// Shows and changes the state of running brokers: topics, groups, offsets, messages, transactions, settings.
    Admin(AdminOptions),
    /// Makes the topics, groups and users of a cluster match a file. It deletes none of them.
    Apply(ApplyOptions),
    /// Prints the topics, groups and users of a cluster as a file for `mq apply`, without secrets.
    Export(CommonOptions),
    /// Manages the users of a store or a cluster: their secret keys, status and quotas.
    User(UserCommand),
    /// Manages access lists, which say what each user may do.
    Acl(AclCommand),
    /// Creates a CA and the certificates of a cluster's nodes.
    Cert(CertCommand),
    /// Shows what happened to a business key's messages, from the half message to each group's delivery, and why a step is missing.
    Explain(ExplainOptions),
    /// Reorders and repeats the messages of a service, fires its timers early, kills it, and checks its data each time.
    CrashTest(CrashTestOptions),
    /// Serves the management console for a running cluster, ours or Apache RocketMQ's. `mq up` has one of its own.
    ///
    /// A login needs Checkback's brokers, and the overview needs Get on the cluster. The charts cover the last hour,
    /// and an export of dead letters has the first 64 KiB of each body. Without users, only this machine may make
    /// changes. Visitors through a local proxy count as local, unless it adds X-Forwarded-For.
    Console(ConsoleArguments),
    /// Exits with 0 if a broker or a name server is alive or ready, and with 1 otherwise.
    Probe(ProbeOptions),
    /// Checks ports, disk, limits, certificates and kernel settings of this machine, and says how to fix them.
    Doctor(DoctorOptions),
    /// Bootstraps a replica group from a stopped broker's store, or converts a replica's store to a standalone store.
    Cluster(ClusterDirectoryCommand),
    /// Verifies and repairs the store of a stopped broker, or restores it from its archive.
    Store(StoreCommand),
    /// Shows and verifies the archive in object storage, and ends a conflict with it.
    Tier(TierCommand),
    /// Puts load on any RocketMQ broker and measures throughput and latency.
    Bench(BenchOptions),
    /// Prints a script that completes the commands and flags of `mq` in a shell.
    Completions { shell: Shell },
    /// Writes a man page for each command into a directory.
    Manpages { directory: PathBuf },
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::LazyLock;

    use super::*;

    const PAGE: &str = include_str!("../../../../docs/reference/mqadmin.md");
    /// What `mqadmin` 5.3 offers for topics, groups, offsets, messages, brokers, clusters, clients and name servers.
    const MQADMIN: &str = "updateTopic deleteTopic updateTopicList updateTopicPerm topicList topicRoute topicStatus \
        topicClusterList updateOrderConf allocateMQ updateSubGroup updateSubGroupList deleteSubGroup setConsumeMode \
        getConsumerConfig consumerProgress consumerStatus startMonitoring resetOffsetByTime skipAccumulatedMessage \
        cloneGroupOffset sendMessage consumeMessage printMsg printMsgByQueue queryMsgById queryMsgByKey \
        queryMsgByUniqueKey queryMsgByOffset queryMsgTraceById checkMsgSendRT sendMsgStatus brokerStatus \
        brokerConsumeStats getBrokerConfig updateBrokerConfig cleanExpiredCQ deleteExpiredCommitLog cleanUnusedTopic \
        resetMasterFlushOffset queryCq statsAll clusterList clusterRT producer producerConnection consumerConnection \
        getNamesrvConfig updateNamesrvConfig updateKvConfig deleteKvConfig wipeWritePerm addWritePerm haStatus \
        getSyncStateSet getBrokerEpoch getControllerMetaData electMaster cleanBrokerMetadata getControllerConfig \
        updateControllerConfig createUser updateUser deleteUser getUser listUser createAcl updateAcl deleteAcl \
        getAcl listAcl";

    /// Finds the command that `line` names, and checks its flags. Arguments may be missing.
    fn find_command(line: &str) -> Result<&'static clap::Command, String> {
        static ROOT: LazyLock<clap::Command> = LazyLock::new(|| {
            let mut command = Arguments::command();
            command.build();
            command
        });
        let mut command = &*ROOT;
        for word in line.split_whitespace().skip(1).take_while(|word| *word != "…") {
            let word = word.trim_matches(['[', ']']);
            if let Some(found) = command.find_subcommand(word) {
                command = found;
            } else if let Some(flag) = word.strip_prefix("--") {
                let mut known = command.get_arguments().filter_map(|argument| argument.get_long());
                known.find(|known| *known == flag).ok_or_else(|| format!("{line}: no flag --{flag}"))?;
            } else if command.has_subcommands() && word != "NOUN" && word != "VERB" {
                return Err(format!("{line}: no command {word}"));
            }
        }
        Ok(command)
    }

    /// Returns what is wrong with a command of a page. One with a number in it has to parse as it stands.
    fn command_error(line: &str) -> Option<String> {
        let line = line.split(" | ").next().unwrap_or_default();
        find_command(line).err().or_else(|| {
            let is_complete = line.contains(|character: char| character.is_ascii_digit());
            let error = Arguments::try_parse_from(line.split_whitespace()).err().filter(|_| is_complete)?;
            Some(format!("{line}: {error}"))
        })
    }

    /// Collects the calls of `mq` in a page: those between backticks, also across lines, and those in code blocks.
    fn calls_in(page: &str) -> Vec<String> {
        let mut calls = Vec::new();
        let mut prose = String::new();
        let mut is_block = false;
        for line in page.replace("\\\n", "").lines() {
            if line.starts_with("```") {
                is_block = !is_block;
            } else if is_block {
                let call = line.split(" #").next().unwrap_or_default();
                let (program, words) = call.split_once(' ').unwrap_or((call, ""));
                if program == "mq" || program.ends_with("/mq") {
                    calls.push(format!("mq {words}"));
                }
            } else {
                prose.extend([line.trim(), " "]);
            }
        }
        calls.extend(prose.split('`').filter(|part| part.starts_with("mq ")).map(str::to_owned));
        calls
    }

    #[test]
    fn admin_guide_maps_every_mqadmin_command() {
        let mut pairs = BTreeMap::new();
        for line in PAGE.lines() {
            let cells: Vec<&str> = line.split('|').map(str::trim).collect();
            let [_, theirs, ours, _] = cells[..] else { continue };
            if let Some(ours) = ours.strip_prefix('`').and_then(|ours| ours.strip_suffix('`')) {
                let call = if ours.starts_with("mq ") { ours.to_owned() } else { format!("mq admin {ours}") };
                assert!(!find_command(&call).expect(ours).has_subcommands(), "{ours}: a verb is missing");
            }
            pairs.extend(theirs.split(", ").map(|name| (name, ours)));
        }
        let missing: Vec<&str> = MQADMIN.split_whitespace().filter(|theirs| !pairs.contains_key(theirs)).collect();
        assert_eq!(missing, Vec::<&str>::new());
        let wrong = find_command("mq admin topic frobnicate").map(drop);
        assert_eq!(wrong, Err("mq admin topic frobnicate: no command frobnicate".into()));
    }

    #[test]
    fn commands_in_the_docs_parse() {
        let mut tutorial = Vec::new();
        let mut errors = Vec::new();
        // The changelog keeps the commands of earlier releases.
        for path in mq_test_support::markdown_pages().iter().filter(|path| !path.ends_with("CHANGELOG.md")) {
            let calls = calls_in(&std::fs::read_to_string(path).expect("a page"));
            errors
                .extend(calls.iter().filter_map(|call| Some(format!("{}: {}", path.display(), command_error(call)?))));
            if path.ends_with("docs/develop/rust.md") {
                tutorial = calls;
            }
        }
        assert!(errors.is_empty(), "{}", errors.join("\n"));
        assert!(tutorial.iter().any(|call| call.starts_with("mq explain ")), "{tutorial:?}");
        for (wrong, expected) in [
            ("mq admin topic list --frobnicate", "no flag --frobnicate"),
            ("mq admin offset reset group --to 7d", "TOPIC"),
        ] {
            assert!(command_error(wrong).is_some_and(|command_error| command_error.contains(expected)), "{wrong}");
        }
    }

    #[test]
    fn clap_definition_is_valid() {
        Arguments::definition().debug_assert();
    }
}
