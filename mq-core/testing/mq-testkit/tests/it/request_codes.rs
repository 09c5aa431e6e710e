//! Checks `docs/internals/protocol.md`, which lists how the broker and the name server treat every request code.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use mq_broker::Security;
use mq_namesrv::ControllerConfig;
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_test_support::BlockingFrameClient;
use mq_testkit::cluster::{Cluster, ClusterOptions};
use mq_testkit::replica::start_controller;

const PAGE: &str = include_str!("../../../../../docs/internals/protocol.md");
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// How a server treats a code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum CodeSupport {
    Handled,
    /// Handled by a name server with a controller, and unknown to one without.
    Controller,
    Unsupported,
}

impl CodeSupport {
    /// Sends an empty request. A server that handles the code rejects the request as malformed.
    fn probe(server: SocketAddr, code: i32) -> Result<i32> {
        let mut peer = BlockingFrameClient::connect(server)?;
        let response = peer.call(Command::request(code), RESPONSE_TIMEOUT);
        Ok(response.with_context(|| format!("{server} did not respond to an empty request {code}"))?.code)
    }

    fn matches(self, response_code: i32) -> bool {
        match self {
            Self::Handled => response_code != response::REQUEST_CODE_NOT_SUPPORTED,
            Self::Controller | Self::Unsupported => response_code == response::REQUEST_CODE_NOT_SUPPORTED,
        }
    }

    fn with_controller(self) -> Self {
        if self == Self::Controller { Self::Handled } else { self }
    }
}

/// A row of the page: `| code | name | served by | remark |`.
struct RequestCodeRow {
    name: String,
    broker: CodeSupport,
    name_server: CodeSupport,
}

fn rows() -> Result<BTreeMap<i32, RequestCodeRow>> {
    let mut rows = BTreeMap::new();
    for line in PAGE.lines() {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let [_, code, name, served_by, _, _] = cells[..] else { continue };
        let Ok(code) = code.parse::<i32>() else { continue };
        let (broker, name_server) = match served_by {
            "broker" => (CodeSupport::Handled, CodeSupport::Unsupported),
            "name server" => (CodeSupport::Unsupported, CodeSupport::Handled),
            "broker, name server" => (CodeSupport::Handled, CodeSupport::Handled),
            "controller" => (CodeSupport::Unsupported, CodeSupport::Controller),
            "none" => (CodeSupport::Unsupported, CodeSupport::Unsupported),
            _ => bail!("docs/internals/protocol.md, code {code}: unknown server {served_by:?}"),
        };
        let row = RequestCodeRow { name: name.into(), broker, name_server };
        ensure!(rows.insert(code, row).is_none(), "docs/internals/protocol.md has code {code} twice");
    }
    Ok(rows)
}

#[test]
fn the_page_of_request_codes_names_every_code() -> Result<()> {
    let rows = rows()?;
    let named: BTreeMap<i32, &str> = rows.iter().map(|(code, row)| (*code, row.name.as_str())).collect();
    assert_eq!(named, request::ALL.iter().copied().collect());
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn every_request_code_is_served_as_the_page_says() -> Result<()> {
    let cluster = Cluster::start(ClusterOptions::default()).await?;
    let broker = cluster.broker;
    let name_server = cluster.name_server;
    let with_controller = start_controller(ControllerConfig::DEFAULT_HEARTBEAT_TIMEOUT, Security::default()).await;
    let controller = with_controller.address().parse()?;
    let (requests, wrong) = tokio::task::spawn_blocking(move || -> Result<_> {
        let mut requests = 0;
        let mut wrong = String::new();
        for (code, row) in rows()? {
            for (server, address, support) in [
                ("broker", broker, row.broker),
                ("name server", name_server, row.name_server),
                ("controller", controller, row.name_server.with_controller()),
            ] {
                let response_code = CodeSupport::probe(address, code)?;
                requests += 1;
                if !support.matches(response_code) {
                    writeln!(
                        wrong,
                        "{code} {}: the {server} responded with {response_code}, not {support:?}",
                        row.name
                    )?;
                }
            }
        }
        Ok((requests, wrong))
    })
    .await??;
    assert!(wrong.is_empty(), "docs/internals/protocol.md is wrong:\n{wrong}");
    println!("request codes: {} of {requests} responses match docs/internals/protocol.md", requests);
    cluster.stop().await
}
