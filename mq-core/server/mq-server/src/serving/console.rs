//! Serves the management console: alone as `mq console`, or as a part of `mq up`.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use mq_auth::AuthenticationMode;
use mq_broker::config::{Setting, SettingChangePolicy, settings};
use mq_broker::{BrokerConfig, Host, Security};
use mq_console::{ConsoleOptions, SettingDoc, SettingEffectTime};
use mq_http::HttpServer;
use mq_net::{DEFAULT_NODE_NAME, NodeTls, TlsConnector, TlsFiles, TlsMode};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::banner;
use super::listen::{Exposure, dialable, reserve};
use crate::options::credentials::find_saved_server;
use crate::options::security::InsecureFlag;
use crate::options::servers::{CONSOLE_PORT, UpOptions};
use crate::output::print_line;

/// A browser opens six connections.
const MAX_CONNECTIONS: usize = 64;

#[derive(Debug, Args)]
pub(crate) struct ConsoleArguments {
    /// Name servers, `host:port` each, separated by `;`.
    #[arg(short, long, value_name = "ADDRESSES", env = "NAMESRV_ADDR", default_value = "127.0.0.1:9876")]
    namesrv: String,
    /// The port to listen on; 0 means any free port.
    #[arg(long, default_value_t = CONSOLE_PORT)]
    port: u16,
    /// The address to listen on. Other machines have to log in over TLS, or can only read with --insecure.
    #[arg(long, default_value = "127.0.0.1")]
    bind: Host,
    /// Reject all changes, even those from this machine.
    #[arg(long)]
    read_only: bool,
    /// Connect to the cluster with TLS, and trust the system's CAs.
    #[arg(long)]
    tls: bool,
    /// Connect to the cluster with TLS, and trust the CAs in this file [default: the certificate of a server on this machine].
    #[arg(long, value_name = "FILE", env = "MQ_CA_FILE")]
    tls_ca: Option<PathBuf>,
    /// Serve https:// with this certificate chain. The console does not present it to the cluster.
    #[arg(long, value_name = "FILE", requires = "tls_key")]
    tls_cert: Option<PathBuf>,
    /// The certificate's private key.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    #[command(flatten)]
    exposure: InsecureFlag,
}

pub(crate) async fn run(arguments: &ConsoleArguments) -> Result<()> {
    let shutdown = mq_net::shutdown_on_signals(mq_net::SignalPolicy::ExitOnSecondSignal)?;
    let ConsoleArguments { namesrv, port, bind, read_only, tls, tls_ca, tls_cert, tls_key, exposure } = arguments;
    let tls = match tls_ca {
        Some(ca) => Some(TlsConnector::from_ca_file(ca)?),
        None if *tls => Some(TlsConnector::from_system_roots()?),
        None => find_saved_server(namesrv).await?.map(|server| server.tls),
    };
    let options = ConsoleOptions {
        name_servers: namesrv.clone(),
        tls,
        is_exposed: exposure.insecure,
        is_read_only: *read_only,
        ..ConsoleOptions::default()
    };
    let files = tls_cert.clone().zip(tls_key.clone()).map(|(certificate, key)| TlsFiles { certificate, key, ca: None });
    let server_tls =
        files.map(|files| NodeTls::from_files(files, TlsMode::Enforcing, DEFAULT_NODE_NAME)).transpose()?;
    // Over TLS, other machines get only the login, whatever the brokers accept.
    let exposure = match server_tls {
        Some(_) => Exposure::new(*exposure, AuthenticationMode::Enforcing, TlsMode::Enforcing),
        None => Exposure::new(*exposure, AuthenticationMode::Enforcing, TlsMode::Disabled)
            .with_advice("With --tls-cert and --tls-key, users of other machines can log in."),
    };
    let _console = start(options, bind, *port, &exposure, server_tls)?;
    print_line("ready");
    shutdown.cancelled().await;
    Ok(())
}

/// Starts the console of `mq up`, which runs until the guard is dropped. The broker runs even if the console cannot start.
pub(crate) fn start_embedded(up: &UpOptions, config: &BrokerConfig, name_servers: String) -> Option<DropGuard> {
    if up.console.no_console {
        return None;
    }
    let Security { authentication, tls } = &config.security;
    // With the node's certificate, every visitor would have a node's rights.
    let connector = tls.as_ref().filter(|tls| tls.mode().connects_with_tls()).map(NodeTls::anonymous_connector);
    let is_exposed = up.security.exposure.insecure;
    let options = ConsoleOptions { name_servers, tls: connector, is_exposed, ..ConsoleOptions::default() };
    let exposure = Exposure::new(up.security.exposure, *authentication, config.security.tls_mode());
    let started = start(options, &config.bind_address, up.console.console_port, &exposure, tls.clone());
    // The advice of the whole error is about the broker's ports.
    let print_cause = |error: &anyhow::Error| {
        let error = error.to_string();
        let cause = error.split(';').next().unwrap_or_default();
        print_line(format_args!("no console   {cause}; --console-port chooses another port"));
    };
    started.inspect_err(print_cause).ok()
}

fn start(
    options: ConsoleOptions,
    bind: &Host,
    port: u16,
    exposure: &Exposure,
    tls: Option<NodeTls>,
) -> Result<DropGuard> {
    let reserved = reserve("console", bind, port, exposure)?;
    let address = reserved.address;
    let listener = reserved.listen()?;
    let router = mq_console::router(ConsoleOptions { setting_docs: settings().map(meaning).collect(), ..options })?;
    let needs_tls = !address.ip().is_loopback() && tls.as_ref().is_some_and(|tls| tls.mode() == TlsMode::Enforcing);
    let stop = CancellationToken::new();
    let server = HttpServer::single_request("console", MAX_CONNECTIONS).tls(tls);
    mq_process::spawn(server.serve(listener, move || router.clone(), stop.clone()));
    banner::console(dialable(address), needs_tls);
    Ok(stop.drop_guard())
}

fn meaning(setting: &'static Setting) -> SettingDoc {
    let change = match setting.change {
        SettingChangePolicy::AtOnce => SettingEffectTime::AtOnce,
        SettingChangePolicy::NextStart => SettingEffectTime::NextStart,
        SettingChangePolicy::Never => SettingEffectTime::Never,
    };
    SettingDoc {
        key: setting.key,
        default: setting.default,
        help: setting.help,
        expected: setting.expected().into(),
        change,
        is_replicated: mq_broker::is_replicated(setting.key),
    }
}
