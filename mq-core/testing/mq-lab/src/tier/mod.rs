//! What the tests of the archive share: a broker's tier status, and the names of parts.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use mq_protocol::body::{self, TierStatus};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use mq_test_support::{BlockingFrameClient, try_eventually_blocking};
use mq_testkit::S3Server;
use mq_testkit::s3::S3Object;

use crate::group::succeeded;

pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

pub fn status(broker: SocketAddr) -> Result<TierStatus> {
    let request = Command::request(request::GET_TIER_STATUS);
    let response = succeeded(BlockingFrameClient::connect(broker)?.call(request, RESPONSE_TIMEOUT)?)?;
    Ok(body::from_json("tier status", &response.body)?)
}

/// Waits for a status of which `holds` is true, and returns it.
#[track_caller]
pub fn wait_for_status(broker: SocketAddr, what: &str, holds: impl Fn(&TierStatus) -> bool) -> Result<TierStatus> {
    Ok(try_eventually_blocking(what, || {
        let status = status(broker)?;
        anyhow::ensure!(holds(&status), "{status:?}");
        Ok(status)
    })?)
}

/// Lists the parts in the bucket. Those of one branch are in the order of the log.
pub fn parts(server: &S3Server) -> Result<Vec<S3Object>> {
    Ok(server.objects()?.into_iter().filter(|object| object.key.contains("/log/")).collect())
}
