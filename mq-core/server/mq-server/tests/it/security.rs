//! Where `mq` may listen, the two commands that secure it, and the credentials that they save.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_test_support::eventually_blocking;
use serde_json::Value;
use tempfile::TempDir;

use crate::process::{MqProcess, run_mq_with_environment};
use crate::wire::WireClient;

pub(crate) const USERS_FILE: &str = "store/config/auth/users.json";
pub(crate) const SELF_SIGNED: &str = "store/config/tls/certificate.pem";
pub(crate) const SAVED_CREDENTIALS: &str = "home/checkback/credentials.json";

/// An OS user with a directory of its own. In a command line, `@NAME` stands for a path in that directory.
pub(crate) struct Operator(TempDir);

impl Operator {
    pub(crate) fn new() -> Self {
        let operator = Self(tempfile::tempdir().unwrap());
        operator.configure("");
        operator
    }

    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    /// Writes `@broker.conf`. The machine need not have a network.
    pub(crate) fn configure(&self, settings: &str) {
        fs::write(self.path("broker.conf"), format!("brokerIP1=127.0.0.1\n{settings}\n")).unwrap();
    }

    fn words(&self, line: &str) -> Vec<String> {
        let expand = |word: &str| {
            word.strip_prefix('@').map_or_else(|| word.to_owned(), |name| self.path(name).display().to_string())
        };
        line.split_whitespace().map(expand).collect()
    }

    /// Returns whether the command succeeded, its stdout and its stderr.
    pub(crate) fn run_with(&self, line: &str, variables: &[(&str, &str)]) -> (bool, String, String) {
        let words = self.words(line);
        let home = self.path("home").display().to_string();
        let own = [("XDG_CONFIG_HOME", home.as_str()), ("HOME", home.as_str())];
        run_mq_with_environment(&words.iter().map(String::as_str).collect::<Vec<_>>(), &[&own[..], variables].concat())
    }

    pub(crate) fn run(&self, line: &str) -> (bool, String, String) {
        self.run_with(line, &[])
    }

    /// Returns stdout.
    pub(crate) fn succeed(&self, line: &str) -> String {
        let (success, output, error) = self.run(line);
        assert!(success, "mq {line}: {error}");
        output
    }

    /// For a command that a name server or a replica accepts only once it has heard of a change.
    pub(crate) fn eventually_succeed(&self, line: &str) -> String {
        eventually_blocking(format!("mq {line}"), || {
            let (success, output, error) = self.run(line);
            if success { Ok(output) } else { Err(error) }
        })
    }

    /// Returns stderr.
    pub(crate) fn fail(&self, line: &str) -> String {
        let (success, output, error) = self.run(line);
        assert!(!success, "mq {line}: {output}");
        error
    }

    pub(crate) fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.succeed(&format!("{line} --json"))).unwrap()
    }

    /// Starts a server, which logs everything to `@LOG`.
    pub(crate) fn start(&self, line: &str, log: &str) -> MqProcess {
        MqProcess::ready_with_full_log(
            &self.words(line).iter().map(String::as_str).collect::<Vec<_>>(),
            &self.path(log),
        )
    }

    pub(crate) fn up(&self, flags: &str) -> MqProcess {
        self.start(&up_line(flags), "mq.log")
    }

    /// Returns the secret.
    pub(crate) fn add_admin(&self) -> String {
        self.succeed("user add admin --super --store @store").trim_end().to_owned()
    }
}

fn up_line(flags: &str) -> String {
    format!("up -c @broker.conf --store @store --port 0 --namesrv-port 0 --console-port 0 {flags}")
}

/// Returns the rest of the banner's line that begins with `label`.
pub(crate) fn banner_line<'a>(mq: &'a MqProcess, label: &str) -> &'a str {
    let line = mq.stdout_lines.iter().find_map(|line| line.strip_prefix(label));
    line.unwrap_or_else(|| panic!("no {label} in {:?}", mq.stdout_lines)).trim()
}

pub(crate) fn file_mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().permissions().mode() & 0o777
}

#[test]
fn a_network_address_needs_both_modes_enforcing_or_insecure() {
    const OPEN: &str = "authentication disabled, TLS permissive";
    const SECURED: &str = "authentication enforcing, TLS enforcing";
    for (has_user, settings, flags, expected) in [
        (false, "", "", Ok(OPEN)),
        (true, "", "", Ok(SECURED)),
        (false, "", "--bind 0.0.0.0", Err("mq user add admin --super")),
        (false, "", "--bind 0.0.0.0", Err("MQ_INSECURE=true")),
        (false, "tlsMode=enforcing", "--bind 0.0.0.0", Err("authentication is disabled")),
        (false, "", "--bind 0.0.0.0 --insecure", Ok(OPEN)),
        (true, "", "--bind 0.0.0.0", Ok(SECURED)),
        (true, "tlsMode=preferred", "--bind 0.0.0.0", Err("without --insecure: TLS is preferred")),
        (true, "tlsMode=preferred", "--bind 0.0.0.0 --insecure", Ok("authentication enforcing, TLS preferred")),
        (true, "tlsMode=disabled", "--bind 0.0.0.0 --insecure", Err("needs tlsMode=preferred or enforcing")),
        (true, "", "--bind 0.0.0.0 --authentication-mode permissive", Err("authentication is permissive")),
        (true, "authenticationEnabled=false", "--bind 0.0.0.0", Err("Set authenticationMode and tlsMode to enforcing")),
        (true, "authenticationEnabled=false", "--bind 0.0.0.0 --insecure", Ok(OPEN)),
        (false, "metricsExporterType=PROM\nmetricsPromExporterHost=0.0.0.0", "", Err("the metrics port cannot listen")),
        (false, "", "--bind 0.0.0.0 --nodes 3", Err("mq up --bind 0.0.0.0 --nodes 3")),
    ] {
        let operator = Operator::new();
        operator.configure(settings);
        if has_user {
            operator.add_admin();
        }
        let case = format!("user: {has_user}, {settings} {flags}");
        match expected {
            Err(reason) => {
                let error = operator.fail(&up_line(flags));
                assert!(error.contains(reason), "{case}: {error}");
            }
            Ok(modes) => {
                let mq = operator.up(flags);
                assert!(banner_line(&mq, "security").starts_with(modes), "{case}: {:?}", mq.stdout_lines);
                let unsigned = WireClient::connect(mq.broker()).call(Command::request(request::GET_BROKER_CONFIG));
                assert_eq!(
                    unsigned.code,
                    if modes == OPEN { response::SUCCESS } else { response::NO_PERMISSION },
                    "{case}"
                );
            }
        }
    }
}

#[test]
fn the_two_commands_of_the_error_start_a_secured_server() {
    let operator = Operator::new();
    let error = operator.fail(&up_line("--bind 0.0.0.0"));
    let commands: Vec<&str> = error.lines().filter_map(|line| line.strip_prefix("    mq ")).collect();
    let [add, up] = commands[..] else { panic!("{error}") };
    operator.succeed(add);
    let mq = operator.start(&format!("{up} --port 0 --namesrv-port 0 --console-port 0"), "mq.log");
    assert!(banner_line(&mq, "certificate").contains("SHA-256 "));
    assert!(banner_line(&mq, "clients").contains(operator.path(SELF_SIGNED).to_str().unwrap()));

    let namesrv = mq.address("name server");
    operator.eventually_succeed(&format!("admin topic create orders -n {namesrv}"));
    operator.succeed(&format!("bench send --addr {} --topic orders --queues 1 --count 10", mq.broker()));
    let error = Operator::new().fail(&format!("admin topic list -n {namesrv}"));
    assert!(error.contains("MQ_ACCESS_KEY"), "{error}");
}

#[test]
fn saved_credentials_reach_no_other_server() {
    let operator = Operator::new();
    let secret = operator.add_admin();
    let _own = operator.up("");
    // The other server would accept them.
    let other = Operator::new();
    fs::write(other.path("secret"), secret).unwrap();
    other.succeed("user add admin --super --store @store --secret-file @secret");
    let mq = other.up("");
    let list = format!("admin topic list -n {}", mq.address("name server"));
    other.eventually_succeed(&list);
    assert!(operator.fail(&list).contains("not signed"));

    let open = Operator::new();
    let mq = open.up("");
    operator.succeed(&format!("admin topic list -n {}", mq.address("name server")));
}

#[test]
fn files_with_keys_are_private() {
    let operator = Operator::new();
    operator.add_admin();
    let _mq = operator.up("");
    for name in [USERS_FILE, SAVED_CREDENTIALS, "store/config/tls/key.pem"] {
        assert_eq!(file_mode(&operator.path(name)), 0o600, "{name}");
    }
}

fn files_below(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    entries.flat_map(|path| if path.is_dir() { files_below(&path) } else { vec![path] }).collect()
}

/// The large files of a store are sparse, and have their data at the beginning.
fn beginning_of(path: &Path) -> String {
    use std::io::Read;
    let mut bytes = Vec::new();
    fs::File::open(path).unwrap().take(4 << 20).read_to_end(&mut bytes).unwrap();
    String::from_utf8_lossy(&bytes).into_owned()
}

#[test]
fn no_secret_is_in_the_store_the_log_or_any_other_output() {
    let operator = Operator::new();
    let mut secrets = vec![operator.add_admin()];
    let mq = operator.up("");
    let mut texts = mq.stdout_lines.clone();
    for line in ["user add shop --store @store", "user rotate shop --keep 1h --store @store"] {
        let (success, secret, error) = operator.run_with(line, &[("RUST_LOG", "trace")]);
        assert!(success, "{error}");
        secrets.push(secret.trim_end().to_owned());
        texts.push(error);
    }
    let environment = [("MQ_ACCESS_KEY", "admin"), ("MQ_SECRET_KEY", secrets[1].as_str()), ("RUST_LOG", "trace")];
    let with_wrong_secret = format!("admin topic list -n {}", mq.address("name server"));
    let secret_as_path = format!("user add other --store @store --secret-file {}", secrets[2]);
    let helps = ["admin --help", "user add --help", "acl --help", "bench --help", "console --help"];
    for line in
        [with_wrong_secret.as_str(), secret_as_path.as_str(), "user list --store @store"].into_iter().chain(helps)
    {
        let (_, output, error) = operator.run_with(line, &environment);
        texts.extend([output, error]);
    }
    assert!(mq.stop().success());
    texts.push(fs::read_to_string(operator.path("mq.log")).unwrap());
    texts.extend(files_below(&operator.path("store")).iter().map(|path| beginning_of(path)));
    for secret in &secrets {
        assert_eq!(secret.len(), 40, "stdout has nothing but the secret");
        assert_eq!(texts.iter().position(|text| text.contains(secret)), None);
    }
}

#[test]
fn a_damaged_user_file_never_means_no_users() {
    let operator = Operator::new();
    operator.add_admin();
    let intact = fs::read(operator.path(USERS_FILE)).unwrap();
    for damaged in [&intact[..intact.len() / 2], &[]] {
        fs::write(operator.path(USERS_FILE), damaged).unwrap();
        for line in [
            up_line("").as_str(),
            up_line("--insecure --nodes 3").as_str(),
            "broker --store @store --port 0",
            "user add shop --store @store",
        ] {
            let error = operator.fail(line);
            assert!(error.contains("users.json"), "{line}: {error}");
        }
        assert_eq!(fs::read(operator.path(USERS_FILE)).unwrap(), damaged);
    }
}

#[test]
fn separate_servers_need_a_ca_to_enforce() {
    let operator = Operator::new();
    operator.add_admin();
    for line in ["broker --store @store --port 0 -n 127.0.0.1:9", "namesrv --port 0 --authentication-mode enforcing"] {
        let error = operator.fail(line);
        assert!(error.contains("mq cert"), "{line}: {error}");
    }
}

#[test]
fn a_local_replica_group_takes_over_the_users_of_its_directory() {
    let operator = Operator::new();
    operator.add_admin();
    let mq = operator.up("--nodes 3");
    let namesrv = banner_line(&mq, "name servers").to_owned();
    assert!(banner_line(&mq, "security").starts_with("authentication enforcing, TLS enforcing"));
    operator.eventually_succeed(&format!("admin topic create orders -n {namesrv}"));
    operator.eventually_succeed(&format!("admin cluster verify -n {namesrv}"));
    operator.eventually_succeed("acl allow admin Get Cluster:* --store @store");
    assert!(Operator::new().fail(&format!("admin topic list -n {namesrv}")).contains("not signed"));
    assert!(mq.stop().success());

    assert!(operator.fail("user add shop --store @store").contains("holds a replica group"));
    let mq = operator.up("--nodes 3");
    assert!(banner_line(&mq, "security").starts_with("authentication enforcing"));
    assert!(mq.stop().success());
}
