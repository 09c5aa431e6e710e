//! The name servers of a group in one process. They reach each other over the group's network.

use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

use mq_broker::Security;
use mq_namesrv::ControllerConfig;
use mq_protocol::codes::response;
use mq_protocol::command::Command;
use mq_test_support::FrameClient;
use mq_testkit::cluster::{TestNameServer, test_directory};
use mq_testkit::replica::{name_server_config, share_port};

use super::network::{Network, ProxyLinkEndpoint};

/// Tests ask in loops, and each query makes a leader contact its peers. Without a pause they would get in the way of elections.
const POLL_INTERVAL: Duration = Duration::from_millis(40);

pub(super) struct NameServers(Vec<RestartableNameServer>);

struct RestartableNameServer {
    /// It outlives the server, so that a stopped one looks like a paused process.
    port: TcpListener,
    config: ControllerConfig,
    security: Security,
    running: Option<TestNameServer>,
}

impl NameServers {
    pub(super) async fn start(count: usize, heartbeat_timeout: Duration, network: &mut Network) -> Self {
        let ports: Vec<_> = (0..count).map(|_| TcpListener::bind("127.0.0.1:0").unwrap()).collect();
        let mut peers = Vec::new();
        for port in &ports {
            peers.push(
                network
                    .proxy(ProxyLinkEndpoint::NameServer, ProxyLinkEndpoint::NameServer, port.local_addr().unwrap())
                    .await
                    .to_string(),
            );
        }
        let server = |(port, address): (TcpListener, &String)| {
            let directory = test_directory().unwrap().path().into();
            let config = ControllerConfig {
                directory,
                address: address.clone(),
                peers: peers.clone(),
                heartbeat_timeout,
                ..ControllerConfig::default()
            };
            RestartableNameServer { port, config, security: Security::default(), running: None }
        };
        let mut servers = Self(ports.into_iter().zip(&peers).map(server).collect());
        (0..count).for_each(|number| servers.power_on(number));
        servers
    }

    pub(super) fn addresses(&self) -> Vec<SocketAddr> {
        self.0.iter().map(|server| server.port.local_addr().unwrap()).collect()
    }

    /// Returns the number of the name server that is the last to call an election, other than `leader`.
    pub(super) fn last_in_rank_besides(&self, leader: usize) -> usize {
        let others = (0..self.0.len()).filter(|number| *number != leader);
        others.max_by_key(|number| &self.0[*number].config.address).unwrap()
    }

    /// Takes effect at the next start.
    pub(super) fn set_security(&mut self, number: usize, security: Security) {
        self.0[number].security = security;
    }

    pub(super) fn power_on(&mut self, number: usize) {
        let RestartableNameServer { port, config, security, running } = &mut self.0[number];
        let config = name_server_config(config.clone(), security.clone());
        *running = Some(TestNameServer::start_on(share_port(port).unwrap(), config).unwrap());
    }

    pub(super) async fn stop(&mut self, number: usize) {
        self.0[number].running.take().unwrap().stop().await.unwrap();
    }

    /// Asks the running name servers in turn. Returns the number of the leader and its response, if one leads now.
    pub(super) async fn query_leader(&self, request: Command) -> Option<(usize, Command)> {
        if self.0.len() > 1 {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        for (number, server) in self.0.iter().enumerate().filter(|(_, server)| server.running.is_some()) {
            let stream = server.security.connector().connect(server.port.local_addr().unwrap()).await.unwrap();
            let response = FrameClient::new(stream).call(request.clone()).await;
            if response.code != response::CONTROLLER_NOT_LEADER {
                return Some((number, response));
            }
        }
        None
    }
}
