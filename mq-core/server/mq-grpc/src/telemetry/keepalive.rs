//! Keeps a telemetry stream from being idle. A proxy cuts an idle stream, whatever pings its connection carries, and a
//! producer gets no check until it opens another.

use std::time::Duration;

use futures_util::{Stream, stream};
use mq_grpc_api::v2::telemetry_command::Command;
use mq_grpc_api::v2::{self, Language};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::Item;
use crate::rejection::ok_status;

/// HAProxy's packaged configuration allows 50 s of silence.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(20);

/// A keepalive repeats the last settings, because most clients log an empty command as a fault. It is empty for Rust's
/// client, which logs settings as a fault, and on a stream without settings, such as one that Python has reopened.
pub(super) fn with_keepalives(commands: mpsc::Receiver<Item>) -> impl Stream<Item = Item> + Send {
    let status = Some(v2::Status { message: "keepalive".into(), ..ok_status() });
    let keepalive = Box::new(v2::TelemetryCommand { status, command: None });
    stream::unfold((commands, keepalive), |(mut commands, mut keepalive)| async move {
        let item: Item = match timeout(KEEPALIVE_INTERVAL, commands.recv()).await {
            Ok(item) => item?,
            Err(_) => Box::new(Ok(v2::TelemetryCommand::clone(&keepalive))),
        };
        if let Ok(v2::TelemetryCommand { command: Some(Command::Settings(settings)), .. }) = &*item
            && settings.user_agent.as_ref().is_none_or(|agent| agent.language() != Language::Rust)
        {
            keepalive.command = Some(Command::Settings(settings.clone()));
        }
        Some((item, (commands, keepalive)))
    })
}
