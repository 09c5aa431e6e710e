//! The official clients dial a group that is set up by `docs/operate/cluster.md`, over TLS. They connect to the master's
//! machine, whose servers are then killed and stay down.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use mq_admin::Admin;
use mq_client::{ClientOptions, SecurityOptions};
use mq_lab::group::network;
use parking_lot::Mutex;
use tokio::runtime::Runtime;

use super::driver::run_program;
use super::{NEWEST_JAVA, built, jar, node, python, remoting, scenarios_with};
use mq_lab::group::site::{MACHINES, OPERATOR, PAGE, Site};

const NAME: &str = "mq.example.com";

/// Each scenario gets a new group, because it kills a machine.
fn survives_a_failover(program: impl Fn(&Path) -> Command) {
    for scenario in ["transaction-restart", "restart-under-load"] {
        run_scenario(scenario, &program).unwrap();
    }
}

fn run_scenario(scenario: &str, program: impl Fn(&Path) -> Command) -> Result<()> {
    let address = format!("{NAME}:8081");
    let site = Site::set_up()?;
    site.administer(&format!("mq acl allow shop Pub,Sub Topic:{scenario} Group:{scenario}"))?;
    let home = site.home(OPERATOR);
    let operator = operator(&home)?;
    let runtime = Runtime::new()?;
    let master = runtime.block_on(master_machine(operator.clone()))?;

    let mut program = with_dns_name(&program(&home), &home, master)?;
    let ca = home.join("certs/ca.pem");
    program.arg(&address).arg(scenario).env("MQ_CA_FILE", &ca).env("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", &ca);
    program.env("MQ_ACCESS_KEY", "shop").env("MQ_SECRET_KEY", fs::read_to_string(home.join("shop.secret"))?.trim());
    let site = Mutex::new(site);
    let lines = run_program(program, &home, &|_, request| match *request {
        ["broker", ..] => Ok(address.clone()),
        ["restart", "kill"] => site.lock().kill(master).map(|()| String::new()),
        _ => runtime.block_on(remoting::administer(operator.clone(), request)),
    })?;
    let stderr = fs::read_to_string(home.join("stderr"))?;
    assert_eq!(scenarios_with("PASS", &lines), [scenario], "{stderr}\n{lines:#?}");
    assert!(PAGE.contains(&address), "the guide does not say what to dial");
    Ok(())
}

fn operator(home: &Path) -> Result<ClientOptions> {
    let files = [("MQ_CA_FILE", "ca"), ("MQ_CERT_FILE", "operator"), ("MQ_KEY_FILE", "operator-key")];
    let security = SecurityOptions::from_variables(|name| {
        let (_, file) = files.iter().find(|(variable, _)| *variable == name)?;
        Some(format!("{}/certs/{file}.pem", home.display()))
    })?;
    let name_servers: Vec<_> = (0..MACHINES).map(|machine| format!("{}:9876", network::address(machine))).collect();
    Ok(ClientOptions::new(name_servers.join(";")).security(security))
}

async fn master_machine(operator: ClientOptions) -> Result<usize> {
    let master = Admin::new(operator)?.masters().await?.remove(0);
    let is_master = |machine: &usize| master.address.starts_with(&format!("{}:", network::address(*machine)));
    (0..MACHINES).find(is_master).context("no machine has the master's address")
}

/// Gives the program an `/etc/hosts` of its own, in which [`NAME`] has all machines' addresses, beginning with `first`.
fn with_dns_name(program: &Command, home: &Path, first: usize) -> Result<Command> {
    let mut hosts = vec![fs::read_to_string("/etc/hosts")?];
    hosts.extend((first..first + MACHINES).map(|machine| format!("{} {NAME}", network::address(machine % MACHINES))));
    fs::write(home.join("hosts"), hosts.join("\n") + "\n")?;
    let mut command = Command::new("unshare");
    command.args(["--mount", "sh", "-ec", r#"mount --bind "$0" /etc/hosts; exec "$@""#]).arg(home.join("hosts"));
    command.arg(program.get_program()).args(program.get_args());
    command.envs(program.get_envs().filter_map(|(name, value)| Some((name, value?))));
    Ok(command)
}

#[test]
#[ignore = "needs root and an official gRPC client"]
fn the_java_client_survives_a_failover_over_tls() {
    survives_a_failover(|home| jar(NEWEST_JAVA, home));
}

#[test]
#[ignore = "needs root and an official gRPC client"]
fn the_go_client_survives_a_failover_over_tls() {
    survives_a_failover(|_| Command::new(built("grpc-go/scenarios")));
}

#[test]
#[ignore = "needs root and an official gRPC client"]
fn the_python_client_survives_a_failover_over_tls() {
    survives_a_failover(|_| python("python/main.py"));
}

#[test]
#[ignore = "needs root and an official gRPC client"]
fn the_node_client_survives_a_failover_over_tls() {
    survives_a_failover(|_| node("node/main.js"));
}
