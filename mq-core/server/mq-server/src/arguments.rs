//! The command line of `mq`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::builder::{PossibleValuesParser, RangedU64ValueParser, TypedValueParser};
use clap::{Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use clap_complete::aot::Shell;
use mq_broker::Host;
use mq_namesrv::ControllerConfig;
use mq_process::log::LogOptions;

use crate::admin::{AclCommand, AdminOptions, ExplainOptions, OutboxCommand, TierCommand, UserCommand};
use crate::bench::BenchOptions;
use crate::cert::CertCommand;
use crate::cluster::ClusterDirectoryCommand;
use crate::console::{ConsoleArguments, UpConsoleOptions};
use crate::crash_test::CrashTestOptions;
use crate::doctor::DoctorOptions;
use crate::environment;
use crate::nodes::MAX_BROKERS;
use crate::probe::ProbeOptions;
use crate::relay::RelayArguments;
use crate::security::{HELP_HEADING, ServerSecurityFlags};
use crate::store::StoreCommand;

/// RocketMQ's default ports.
pub(crate) const NAMESRV_PORT: u16 = 9876;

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

#[derive(Debug, Args)]
pub(crate) struct NamesrvOptions {
    /// The port to listen on; 0 means any free port.
    #[arg(long, default_value_t = NAMESRV_PORT)]
    pub(crate) port: u16,
    /// The address to listen on.
    #[arg(long, default_value = "127.0.0.1")]
    pub(crate) bind: Host,
    /// The file that keeps the key-value configuration [default: in the directory of --controller, or else in memory only].
    #[arg(long, value_name = "FILE")]
    pub(crate) kv_config: Option<PathBuf>,
    /// Also run a node of the controller, which elects the masters of replica groups. It keeps its file in this directory.
    #[arg(long, value_name = "DIR")]
    pub(crate) controller: Option<PathBuf>,
    /// All name servers of the controller, this one included, `host:port` each, separated by `;` [default: this one alone].
    #[arg(long, value_name = "ADDRESSES", requires = "controller")]
    pub(crate) peers: Option<String>,
    /// The `host:port` at which peers and tools reach this name server [default: from --bind and --port].
    #[arg(long, value_name = "ADDRESS", requires = "controller")]
    pub(crate) advertise: Option<String>,
    /// How long a peer has to respond, in milliseconds. A new leader is elected after about twice this long without one.
    #[arg(long, value_name = "MS", default_value_t = ControllerConfig::DEFAULT_PEER_TIMEOUT_MS)]
    #[arg(requires = "controller", value_parser = clap::value_parser!(u64).range(50..=2000))]
    pub(crate) peer_timeout: u64,
    /// Serve metrics for Prometheus at this `IP:PORT`, such as 127.0.0.1:5558 [default: no metrics].
    #[arg(long, value_name = "ADDRESS", env = "MQ_METRICS")]
    pub(crate) metrics: Option<SocketAddr>,
    #[command(flatten)]
    pub(crate) security: ServerSecurityFlags,
}

#[derive(Debug, Args)]
pub(crate) struct BrokerOptions {
    #[command(flatten)]
    pub(crate) store: BrokerConfigOptions,
    /// Name servers, `host:port` each, separated by `;`. Overrides namesrvAddr of broker.conf.
    #[arg(short, long, value_name = "ADDRESSES", env = "NAMESRV_ADDR")]
    pub(crate) namesrv: Option<String>,
    #[command(flatten)]
    pub(crate) security: ServerSecurityFlags,
}

#[derive(Debug, Args)]
pub(crate) struct UpOptions {
    #[command(flatten)]
    pub(crate) store: BrokerConfigOptions,
    /// The name server's port; 0 means any free port.
    #[arg(long, default_value_t = NAMESRV_PORT)]
    pub(crate) namesrv_port: u16,
    /// With 3 or 5, start that many name servers and replicas as child processes. The name servers' ports count up by 1, and the
    /// replicas' by 10.
    #[arg(long, default_value = "1", value_parser = PossibleValuesParser::new(["1", "3", "5"]).try_map(|count| count.parse::<usize>()))]
    pub(crate) nodes: usize,
    /// Start this many brokers as one cluster: broker-a, broker-b and so on. Each is a replica group of --nodes child processes.
    #[arg(long, default_value_t = 1, value_parser = RangedU64ValueParser::<usize>::new().range(1..=MAX_BROKERS as u64))]
    pub(crate) brokers: usize,
    /// Also run a relay for the database at this URL, such as postgres://shop@localhost/shop or sqlite://shop.db, and create the
    /// checkback_* tables there. In production, run `mq relay` instead.
    #[arg(long, value_name = "URL")]
    pub(crate) database: Option<String>,
    #[command(flatten)]
    pub(crate) console: UpConsoleOptions,
    #[command(flatten)]
    pub(crate) security: ServerSecurityFlags,
}

#[derive(Debug, Default, Args)]
pub(crate) struct BrokerConfigOptions {
    /// A file of settings under RocketMQ's names. Flags and environment variables override it.
    #[arg(short, long, value_name = "broker.conf")]
    pub(crate) config: Option<PathBuf>,
    /// A setting of broker.conf; may be given several times. It overrides the variable MQ_CONF_KEY, the file, and changes by tools.
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) set: Vec<String>,
    /// The directory of messages and tables (storePathRootDir) [default: ~/store].
    #[arg(long, value_name = "DIR")]
    pub(crate) store: Option<PathBuf>,
    /// The address to listen on (bindAddress) [default: 127.0.0.1].
    #[arg(long)]
    pub(crate) bind: Option<Host>,
    /// The broker's port (listenPort) [default: 10911]; 0 means any free port.
    #[arg(long)]
    pub(crate) port: Option<u16>,
    /// A port for gRPC clients (grpcServerPort) [default: 8081 if the broker's port is 10911]; 0 opens none. The broker's
    /// port always serves gRPC, too.
    #[arg(long)]
    pub(crate) grpc_port: Option<u16>,
}

#[derive(Clone, Copy, Debug, Args)]
pub(crate) struct InsecureFlag {
    /// Allow listening on an address that other machines can reach, although authentication or TLS is not enforcing.
    #[arg(long, help_heading = HELP_HEADING)]
    pub(crate) insecure: bool,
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
            let [_, theirs, ours, _, _] = cells[..] else { continue };
            if let Some(ours) = ours.strip_prefix('`').and_then(|ours| ours.strip_suffix('`')) {
                assert!(!find_command(ours).expect(ours).has_subcommands(), "{ours}: a verb is missing");
            }
            pairs.insert(theirs, ours);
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
        for path in mq_test_support::markdown_pages().iter().filter(|path| !path.ends_with("changelog.md")) {
            let calls = calls_in(&std::fs::read_to_string(path).expect("a page"));
            errors
                .extend(calls.iter().filter_map(|call| Some(format!("{}: {}", path.display(), command_error(call)?))));
            if path.ends_with("tutorial.md") {
                tutorial = calls;
            }
        }
        assert!(errors.is_empty(), "{}", errors.join("\n"));
        assert!(tutorial.iter().any(|call| call.starts_with("mq explain ")), "{tutorial:?}");
        for (wrong, expected) in [
            ("mq admin topic list --frobnicate", "no flag --frobnicate"),
            ("mq admin offset reset group --to 7", "TOPIC"),
        ] {
            assert!(command_error(wrong).is_some_and(|command_error| command_error.contains(expected)), "{wrong}");
        }
    }

    #[test]
    fn clap_definition_is_valid() {
        Arguments::definition().debug_assert();
    }
}
