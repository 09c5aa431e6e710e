//! Stands in for `mq-controller` without the feature `controller`. No controller can be configured then, so none exists.

use std::io;
use std::pin::Pin;
use std::sync::Arc;

use mq_net::{Connector, Readiness};
use mq_protocol::catalog::{CatalogAccess, Definition};
use mq_protocol::command::Command;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Has no values without the feature `controller`.
#[derive(Clone, Debug)]
pub enum ControllerConfig {}

pub(crate) enum Controller {}

pub(crate) type ControllerStats = std::convert::Infallible;

#[expect(dead_code, reason = "only a controller reads it")]
pub(crate) struct ConnectionId(pub(crate) u64);

pub(crate) enum ReadyOrDeferredResponse {
    Now(Command),
    Later(Pin<Box<dyn Future<Output = Command> + Send>>),
}

pub(crate) fn is_for_controller(_code: i32) -> bool {
    false
}

impl Controller {
    pub(crate) fn open(config: ControllerConfig, _: Connector) -> io::Result<Arc<Self>> {
        match config {}
    }

    pub(crate) async fn run(&self, _: CancellationToken) -> io::Result<()> {
        match *self {}
    }

    pub(crate) fn handle(&self, _: ConnectionId, _: &Command, _: CatalogAccess) -> ReadyOrDeferredResponse {
        match *self {}
    }

    pub(crate) fn catalog_user(&self, _: &str, _: &str) -> Option<Definition> {
        match *self {}
    }

    pub(crate) fn connection_closed(&self, _: ConnectionId) {
        match *self {}
    }

    pub(crate) fn cut_off(&self) -> watch::Receiver<bool> {
        match *self {}
    }

    pub(crate) fn readiness(&self) -> Readiness {
        match *self {}
    }

    pub(crate) fn stats(&self) -> ControllerStats {
        match *self {}
    }
}
