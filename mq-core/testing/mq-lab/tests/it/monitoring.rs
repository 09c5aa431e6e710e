//! The dashboard and the alerts of `docker/monitoring`, with a real Prometheus that scrapes a real replica group and a relay.

use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::net::TcpStream;
use std::process::Command;

use anyhow::{Result, ensure};
use mq_lab::group::{GroupNodeId, GroupOptions, ReplicaGroup, SMALL_FILES};
use mq_test_support::{eventually_blocking, matching, workspace};
use mq_testkit::child::LoggedChild;
use mq_testkit::process::{START_TIMEOUT, free_ports, mq_binary};
use mq_testkit::relay::RelayProcess;
use serde_json::{Value, json};
use sqlx::SqlitePool;

const ALERTS: &str = include_str!("../../../../../docker/monitoring/alerts.yaml");
const ALERT_TESTS: &str = include_str!("../../../../../docker/monitoring/alerts_test.yaml");
const DASHBOARD: &str = include_str!("../../../../../docker/monitoring/dashboard.json");
const GUIDE: &str = include_str!("../../../../../docs/operate/monitoring.md");

/// Includes pending alerts. The disk of the machine that runs the test may really be full or slow.
const ACTIVE_ALERTS: &str = r#"ALERTS{alertname!~"CheckbackDisk.*"}"#;

/// Returns stdout.
fn run(program: impl AsRef<OsStr>, arguments: &[&str]) -> Result<Vec<u8>> {
    let output = Command::new(program).args(arguments).output()?;
    ensure!(output.status.success(), "{arguments:?} failed: {}", String::from_utf8_lossy(&output.stderr));
    Ok(output.stdout)
}

struct Prometheus {
    url: String,
    _child: LoggedChild,
}

impl Prometheus {
    fn scraping(group: &ReplicaGroup, relay: &RelayProcess) -> Result<Self> {
        let [port] = free_ports()?;
        let address = format!("127.0.0.1:{port}");
        let targets = group.nodes().into_iter().map(|node| group.metrics_address(node)).collect::<Result<Vec<_>>>()?;
        let config = json!({
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": [workspace().join("docker/monitoring/alerts.yaml")],
            "scrape_configs": [
                {"job_name": "mq", "static_configs": [{"targets": targets}]},
                {"job_name": "relay", "static_configs": [{"targets": [relay.listen.to_string()]}]},
            ],
        });
        let directory = group.directory.path();
        std::fs::write(directory.join("prometheus.yml"), config.to_string())?;
        let mut command = Command::new("prometheus");
        command.current_dir(directory).args(["--config.file=prometheus.yml", "--storage.tsdb.path=prometheus"]);
        command.arg(format!("--web.listen-address={address}"));
        let mut child = LoggedChild::new("prometheus", directory.join("prometheus.log"));
        child.start(&mut command, START_TIMEOUT, |_| Ok(TcpStream::connect(&address).is_ok()))?;
        Ok(Self { url: format!("http://{address}"), _child: child })
    }

    /// Waits until the series that the query returns are as expected.
    fn wait_for(&self, query: &str, is_expected: impl Fn(&[Value]) -> bool) {
        eventually_blocking(query, || -> Result<Vec<Value>, String> {
            let output = run("promtool", &["query", "instant", "--format=json", &self.url, query]);
            let output = output.map_err(|error| error.to_string())?;
            let series: Vec<Value> = serde_json::from_slice(&output).map_err(|error| error.to_string())?;
            matching(series, |series| is_expected(series))
        });
    }

    fn wait_for_data(&self, query: &str) {
        self.wait_for(query, |series| !series.is_empty());
    }
}

/// Returns the queries of all panels, with the variables replaced as Grafana does.
fn panel_queries() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(DASHBOARD).unwrap();
    let panels = dashboard["panels"].as_array().unwrap().iter().filter(|panel| panel["type"] != "row");
    let queries = panels.flat_map(|panel| panel["targets"].as_array().unwrap()).map(|target| &target["expr"]);
    let expand =
        |query: &str| query.replace("$__rate_interval", "1m").replace("$cluster", ".*").replace("$broker", ".*");
    queries.map(|query| expand(query.as_str().unwrap())).collect()
}

fn metrics_in_alerts() -> BTreeSet<&'static str> {
    let words = ALERTS.split(|character: char| !character.is_ascii_alphanumeric() && character != '_');
    let prefixes = ["checkback_", "rocketmq_", "outbox_", "txn_"];
    words.filter(|word| prefixes.iter().any(|prefix| word.starts_with(prefix))).collect()
}

#[tokio::main(flavor = "current_thread")]
async fn insert_row(database: &str, group: &str, properties: &str) -> Result<()> {
    const INSERT: &str =
        "INSERT INTO checkback_outbox (producer_group, topic, body, properties) VALUES (?, 'orders', 'paid', ?)";
    let pool = SqlitePool::connect(database).await?;
    sqlx::query(INSERT).bind(group).bind(properties).execute(&pool).await?;
    pool.close().await;
    Ok(())
}

#[test]
fn every_alert_has_a_test_and_a_section_in_the_guide() {
    let names: Vec<&str> = ALERTS.lines().filter_map(|line| line.trim().strip_prefix("- alert: ")).collect();
    assert!(!names.is_empty());
    for name in names {
        assert!(ALERT_TESTS.contains(&format!("- name: {name} fires\n")), "{name} has no test");
        assert!(GUIDE.contains(&format!("\n### {name}\n")), "{name} has no section in the guide");
    }
}

#[test]
#[ignore = "needs Prometheus"]
fn prometheus_has_data_for_every_panel_and_alerts_only_after_a_fault() -> Result<()> {
    let bucket = tempfile::tempdir()?;
    let configuration = format!(
        "{SMALL_FILES}metricsExporterType=PROM\nmetricsPromExporterPort=0\ntieredStoreFilePath={}\n",
        bucket.path().display()
    );
    let options = GroupOptions { configuration: &configuration, topics: &["orders"], ..GroupOptions::default() };
    let mut group = ReplicaGroup::start(tempfile::tempdir()?, &options)?;
    let name_server = group.address(GroupNodeId::NameServer(0)).to_string();
    for scenario in ["txn --count 20 --connections 1 --in-flight 1 --rollback 0.2", "pop --keep-groups"] {
        let line = format!("bench {scenario} --namesrv {name_server} --topic orders");
        let arguments: Vec<&str> = line.split(' ').collect();
        group.retry("the load runs", || run(mq_binary()?, &arguments))?;
    }
    let database = format!("sqlite://{}?mode=rwc", group.directory.path().join("shop.db").display());
    let arguments = ["--database", &database, "--namesrv", &name_server, "--create-tables"];
    let mut relay = RelayProcess::new(group.directory.path(), &arguments)?;
    relay.start()?;
    insert_row(&database, "default", "{}")?;

    let prometheus = Prometheus::scraping(&group, &relay)?;
    prometheus.wait_for_data("outbox_relayed_total == 1");
    prometheus.wait_for_data("sum(checkback_ready) == 6");
    prometheus.wait_for_data(r#"count(checkback_in_sync_replicas{broker_role="master"}) == 1"#);
    panel_queries().iter().for_each(|query| prometheus.wait_for_data(query));
    // The rules have been evaluated several times on the samples of all servers by now.
    prometheus.wait_for_data("count(count_over_time(checkback_ready[1m]) >= 5) == 6");
    prometheus.wait_for(ACTIVE_ALERTS, <[Value]>::is_empty);
    metrics_in_alerts().into_iter().for_each(|name| prometheus.wait_for_data(name));

    // The column `tag` owns this property.
    insert_row(&database, "default", r#"{"TAGS": "paid"}"#)?;
    prometheus.wait_for_data(r#"ALERTS{alertname="CheckbackOutboxRejectedRows", group="default"}"#);
    insert_row(&database, "misspelt", "{}")?;
    prometheus.wait_for_data(r#"ALERTS{alertname="CheckbackNoRelay", group="misspelt"}"#);
    relay.kill()?;
    prometheus.wait_for_data(r#"ALERTS{alertname="CheckbackNoRelay", group=""}"#);

    let slave = (group.in_sync()? + 1) % 3;
    group.kill(GroupNodeId::Replica(slave))?;
    prometheus.wait_for_data(r#"ALERTS{alertname="CheckbackServerDown"}"#);
    prometheus.wait_for_data(r#"ALERTS{alertname="CheckbackReplicaOutOfSync"}"#);
    Ok(())
}
