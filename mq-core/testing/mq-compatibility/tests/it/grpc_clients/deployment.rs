//! The servers of a scenario: `mq up`, or two brokers with or without nginx in front.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::Path;

use anyhow::{Result, bail, ensure};
use mq_testkit::apache::LITE_TOPICS;
use mq_testkit::child::LoggedChild;
use mq_testkit::multi_broker::{MultiBrokerCluster, MultiBrokerOptions};
use mq_testkit::nginx;
use mq_testkit::process::{MqProcess, free_ports};
use mq_testkit::security::{TestSecurity, UserTarget};

/// The user of a secured run. It has Pub and Sub on all topics and groups, and no other right.
const USER: &str = "service";
const BROKERS: [&str; 2] = ["broker-a", "broker-b"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Topology {
    OneBroker,
    /// The broker enforces authentication, and the program connects with TLS as [`USER`].
    SecuredBroker,
    /// The program dials broker-a.
    TwoBrokers,
    /// The program dials nginx, with TLS.
    TwoBrokersBehindNginx,
}

impl Topology {
    /// The variables that make a program use TLS and credentials.
    pub(super) fn environment(self, security: &TestSecurity) -> Vec<(&'static str, String)> {
        let ca = security.ca.display().to_string();
        let mut variables = match self {
            Self::OneBroker | Self::TwoBrokers => return Vec::new(),
            Self::SecuredBroker => security.user_environment(USER),
            Self::TwoBrokersBehindNginx => vec![("MQ_CA_FILE", ca.clone())],
        };
        variables.extend([("GRPC_DEFAULT_SSL_ROOTS_FILE_PATH", ca.clone()), ("SSL_CERT_FILE", ca)]);
        variables
    }
}

#[derive(Clone, Copy)]
pub(super) struct ServerAddresses {
    pub(super) name_server: SocketAddr,
    /// The main port of the only broker, or of broker-b.
    pub(super) remoting: SocketAddr,
    pub(super) grpc: SocketAddr,
    /// nginx needs another port for gRPC without TLS.
    pub(super) plain_grpc: SocketAddr,
}

enum Brokers {
    One(Box<MqProcess>),
    Several(Box<MultiBrokerCluster>),
}

pub(super) struct Deployment {
    pub(super) addresses: ServerAddresses,
    nginx: Option<LoggedChild>,
    brokers: Brokers,
}

impl Deployment {
    pub(super) fn start(
        topology: Topology,
        directory: &Path,
        settings: &[&str],
        security: &TestSecurity,
    ) -> Result<Self> {
        fs::create_dir_all(directory)?;
        let configuration = format!("{}{LITE_TOPICS}{}", mq_lab::SHORT_TIMES, settings.join("\n"));
        match topology {
            Topology::OneBroker => Self::start_broker(MqProcess::new(directory, &configuration)?),
            Topology::SecuredBroker => {
                let broker = security.mq(directory, &configuration)?;
                security.add_user(UserTarget::Store(&broker.store()), USER, &["Topic:*", "Group:*"])?;
                Self::start_broker(broker)
            }
            Topology::TwoBrokers => Self::start_several(configuration),
            Topology::TwoBrokersBehindNginx => Self::start_several(configuration)?.with_nginx(directory, security),
        }
    }

    fn start_broker(mut broker: MqProcess) -> Result<Self> {
        broker.start()?;
        let grpc = broker.grpc;
        let addresses =
            ServerAddresses { name_server: broker.name_server, remoting: broker.broker, grpc, plain_grpc: grpc };
        Ok(Self { addresses, nginx: None, brokers: Brokers::One(Box::new(broker)) })
    }

    fn start_several(configuration: String) -> Result<Self> {
        // A run has many clusters, whose files may be in memory.
        let settings = vec![configuration, "mappedFileSizeCommitLog=16777216".into()];
        let cluster = MultiBrokerCluster::start(MultiBrokerOptions { settings, ..MultiBrokerOptions::default() })?;
        let grpc = cluster.master("broker-a")?;
        let remoting = cluster.master("broker-b")?;
        let addresses = ServerAddresses { name_server: cluster.name_server(), remoting, grpc, plain_grpc: grpc };
        Ok(Self { addresses, nginx: None, brokers: Brokers::Several(Box::new(cluster)) })
    }

    fn with_nginx(mut self, directory: &Path, security: &TestSecurity) -> Result<Self> {
        let [grpc, plain_grpc] = free_ports()?.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port)));
        let cluster = self.cluster()?;
        let configuration = include_str!("nginx.conf")
            .replace("BROKER_A", &cluster.master("broker-a")?.to_string())
            .replace("BROKER_B", &cluster.master("broker-b")?.to_string())
            .replace("TLS_ADDRESS", &grpc.to_string())
            .replace("PLAIN_ADDRESS", &plain_grpc.to_string())
            .replace("CERTIFICATE_FILE", &security.certificate.to_string_lossy())
            .replace("KEY_FILE", &security.key.to_string_lossy());
        self.nginx = Some(nginx::start(directory, &configuration, plain_grpc)?);
        self.addresses = ServerAddresses { grpc, plain_grpc, ..self.addresses };
        Ok(self)
    }

    pub(super) fn cluster(&mut self) -> Result<&mut MultiBrokerCluster> {
        match &mut self.brokers {
            Brokers::One(_) => bail!("this request needs two brokers"),
            Brokers::Several(cluster) => Ok(cluster),
        }
    }

    /// Kills all brokers with SIGKILL.
    pub(super) fn kill(&mut self) -> Result<()> {
        match &mut self.brokers {
            Brokers::One(broker) => broker.kill(),
            Brokers::Several(cluster) => BROKERS.into_iter().try_for_each(|name| cluster.kill_broker(name)),
        }
    }

    /// Fails unless every broker still runs, and ends gracefully.
    pub(super) fn stop(&mut self) -> Result<()> {
        match &mut self.brokers {
            Brokers::One(broker) => {
                let status = broker.stop()?;
                ensure!(status.success(), "the broker ended with {status}:\n{}", broker.log());
                Ok(())
            }
            Brokers::Several(cluster) => BROKERS.into_iter().try_for_each(|name| cluster.stop_broker(name)),
        }
    }

    /// Starts the brokers that have ended, on the same ports.
    pub(super) fn restart(&mut self) -> Result<()> {
        match &mut self.brokers {
            Brokers::One(broker) => broker.start(),
            Brokers::Several(cluster) => {
                BROKERS.into_iter().try_for_each(|name| cluster.start_broker(name))?;
                cluster.wait_for_views()
            }
        }
    }

    pub(super) fn log(&self) -> String {
        let brokers = match &self.brokers {
            Brokers::One(broker) => broker.log(),
            Brokers::Several(cluster) => cluster.logs(),
        };
        brokers + &self.nginx.as_ref().map(LoggedChild::log).unwrap_or_default()
    }
}
