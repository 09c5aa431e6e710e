//! What the demo's supervisor serves: the pages, and what they need beyond the shop's own services. It hands the demo's secrets to
//! every visitor, so only `seckill-demo up` runs it, and only on loopback unless it has `--insecure`.
//!
//! `pages` embeds the built files, `consumers` asks the broker, and `http` only translates. A `comparison` of loads and a replay
//! each run as a `job`.

mod comparison;
mod consumers;
pub mod http;
mod job;
mod pages;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::Result;
use mq_admin::Admin;
use mq_client::ClientOptions;
use mq_net::Listener;
use schemars::JsonSchema;
use serde::Serialize;
use shop_platform::access::AccessControl;
use shop_platform::clock::Clock;
use shop_platform::http::{api_router, serve};
use shop_platform::signature::Secret;
use tokio_util::sync::CancellationToken;

use self::comparison::{LoadComparison, LoadRequest};
use self::consumers::ConsumerMonitor;
use self::job::BackgroundJob;
use crate::faults::FaultInjector;
use crate::replay::ReplayProgress;
use crate::stack::control::SupervisorHandle;
use crate::stack::programs::{ADMIN_TOKEN, PASSWORD, SESSION_KEY, StackAddresses, USERS};
use crate::stack::up::ShopProcessStack;

#[derive(Clone)]
pub struct DemoSite {
    at: StackAddresses,
    /// The directory for the files of loads and replays.
    data: PathBuf,
    setup: DemoPageSettings,
    access: Arc<AccessControl>,
    control: SupervisorHandle,
    faults: FaultInjector,
    consumers: ConsumerMonitor,
    load: BackgroundJob<LoadComparison>,
    replay: BackgroundJob<ReplayProgress>,
}

/// What the pages have to know about this demo.
#[derive(Clone, Debug, Serialize, JsonSchema)]
struct DemoPageSettings {
    users: Vec<&'static str>,
    /// The password of all these users.
    password: &'static str,
    admin_token: &'static str,
    /// An unpaid order is closed after this time.
    seconds_to_pay: u32,
    /// Shell commands that pay an order, kill order-service and explain the order.
    paying_commands: String,
    /// Shell commands that buy in a flash sale.
    buying_commands: String,
    /// The address of the management console.
    console_url: String,
    suggested_load: LoadRequest,
}

impl DemoSite {
    pub async fn new(stack: &ShopProcessStack, console: SocketAddr) -> Result<Self> {
        let commands = stack.shell_commands();
        let setup = DemoPageSettings {
            users: USERS.to_vec(),
            password: PASSWORD,
            admin_token: ADMIN_TOKEN,
            seconds_to_pay: stack.time_to_pay.seconds,
            paying_commands: commands.payment(),
            buying_commands: commands.flash_sale(),
            console_url: format!("http://{console}/"),
            suggested_load: LoadRequest::for_this_machine(),
        };
        let admin = Admin::new(ClientOptions::new(stack.at.name_server.to_string()))?;
        Ok(Self {
            at: stack.at,
            data: stack.data.clone(),
            setup,
            access: AccessControl::new(Clock::system(), Secret::new(SESSION_KEY), Some(Secret::new(ADMIN_TOKEN))),
            control: stack.control.clone(),
            faults: FaultInjector::new(stack).await?,
            consumers: ConsumerMonitor { admin, control: stack.control.clone() },
            load: BackgroundJob::idle(LoadComparison::default()),
            replay: BackgroundJob::idle(ReplayProgress::new(&[])),
        })
    }

    /// Serves until shutdown.
    pub async fn serve(self, listener: Listener, shutdown: CancellationToken) {
        serve(listener, api_router(http::ABOUT, http::routes(), self), shutdown).await;
    }
}
