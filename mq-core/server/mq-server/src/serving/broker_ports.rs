//! The ports of one broker: which of them it opens, and which it cannot start without.

use std::net::SocketAddr;

use anyhow::Result;
use mq_broker::{BrokerConfig, BrokerRole, Listeners};
use mq_net::{Http2Handler, Listener};

use super::banner;
use super::listen::{Exposure, OptionalPort, reserve};
use crate::options::settings;

/// The address under which clients reach a server that listens on `address`.
pub(crate) fn reachable_at(config: &BrokerConfig, address: SocketAddr) -> String {
    match &config.advertised_host {
        Some(host) if address.ip().is_unspecified() => host.with_port(address.port()),
        _ => address.to_string(),
    }
}

pub(crate) struct BrokerPorts {
    /// It listens before the store opens, so that probes get a response during a long recovery.
    main: Listener,
    main_address: SocketAddr,
    vip: Option<OptionalPort>,
    /// `None` if gRPC has no port of its own.
    grpc: Option<OptionalPort>,
    /// `None` for a slave.
    slaves: Option<OptionalPort>,
    /// `None` if the metrics are switched off.
    metrics: Option<OptionalPort>,
}

impl BrokerPorts {
    /// Writes the bound port into the settings, and the address if it is missing, because message ids and registrations carry
    /// both.
    pub(crate) fn reserve(config: &mut BrokerConfig, exposure: &Exposure) -> Result<Self> {
        settings::find_own_address(config);
        let vip_port = settings::vip_port(config);
        let main = reserve("broker", &config.bind_address, config.listen_port, exposure)?;
        let slaves = Self::for_slaves(config, exposure)?;
        let grpc = Self::for_grpc(config, exposure)?;
        config.listen_port = main.address.port();
        let vip = vip_port.map(|port| {
            let missing = "clients with vipChannelEnabled=true (the default before 4.5) cannot connect";
            OptionalPort::reserve("VIP port", &config.bind_address, port, exposure, missing)
        });
        let metrics = config.metrics_enabled.then(|| {
            let host = config.metrics_host.as_ref().unwrap_or(&config.bind_address);
            OptionalPort::reserve("metrics port", host, config.metrics_port, exposure, "Prometheus gets no metrics")
        });
        let vip = vip.transpose()?;
        let metrics = metrics.transpose()?;
        Ok(Self { main_address: main.address, main: main.listen()?, vip, grpc, slaves, metrics })
    }

    /// The replication port is required only if the settings configure replication.
    fn for_slaves(config: &mut BrokerConfig, exposure: &Exposure) -> Result<Option<OptionalPort>> {
        let (what, host, port) = ("port for slaves (haListenPort)", &config.bind_address, config.port_for_slaves());
        let missing = "no slave can copy its log";
        let replication = &mut config.replication;
        let reserved = match (replication.role, replication.listen_port) {
            _ if replication.in_group => OptionalPort::from_reserved(reserve(what, host, port, exposure)?, missing),
            (BrokerRole::Slave, _) => return Ok(None),
            (BrokerRole::AsyncMaster, None) => OptionalPort::reserve(what, host, port, exposure, missing)?,
            _ => OptionalPort::from_reserved(reserve(what, host, port, exposure)?, missing),
        };
        // Without a port it registers 0, so that no slave copies the log of another program.
        replication.listen_port = Some(reserved.address().map_or(0, |address| address.port()));
        Ok(Some(reserved))
    }

    /// The gRPC port is required only if the settings name it, because many other programs use 8081.
    fn for_grpc(config: &mut BrokerConfig, exposure: &Exposure) -> Result<Option<OptionalPort>> {
        let (what, host) = ("gRPC port", &config.bind_address);
        let missing = "gRPC clients have to dial the broker's main port";
        let reserved = match (config.port_for_grpc(), config.grpc_port) {
            (None, _) => None,
            (Some(port), None) => Some(OptionalPort::reserve(what, host, port, exposure, missing)?),
            (Some(port), Some(_)) => Some(OptionalPort::from_reserved(reserve(what, host, port, exposure)?, missing)),
        };
        config.grpc_port = Some(reserved.as_ref().and_then(OptionalPort::address).map_or(0, |address| address.port()));
        Ok(reserved)
    }

    pub(crate) fn main_address(&self) -> SocketAddr {
        self.main_address
    }

    pub(crate) fn main_listener(&self) -> &Listener {
        &self.main
    }

    pub(crate) fn print_banner(&self, config: &BrokerConfig) {
        banner::broker(config, &reachable_at(config, self.main_address));
        let grpc = self.grpc.as_ref().and_then(OptionalPort::address).unwrap_or(self.main_address);
        banner::grpc(&reachable_at(config, grpc));
        if let Some(address) = self.metrics.as_ref().and_then(OptionalPort::address) {
            banner::metrics(address, config.security.tls_mode());
        }
        banner::security(&config.security, Some(&config.trusted_certificate_path()));
    }

    pub(crate) fn listen(self, http2: Http2Handler) -> (Listeners, Option<Listener>) {
        let others = [self.vip, self.grpc].into_iter().flatten().filter_map(OptionalPort::listen);
        let clients = [self.main].into_iter().chain(others).collect();
        (
            Listeners { clients, slaves: self.slaves.and_then(OptionalPort::listen), http2: Some(http2) },
            self.metrics.and_then(OptionalPort::listen),
        )
    }
}
