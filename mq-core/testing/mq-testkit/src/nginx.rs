//! A real nginx in front of brokers.

use std::fs;
use std::net::{SocketAddr, TcpStream};
use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::child::LoggedChild;
use crate::process::START_TIMEOUT;
use crate::programs::system_program;

/// One process, so that SIGKILL leaves no worker behind.
const MAIN_SETTINGS: &str = "daemon off; master_process off; pid nginx.pid; events { worker_connections 8192; }";
const HTTP_SETTINGS: &str = "access_log off; client_body_temp_path temp; fastcgi_temp_path temp; proxy_temp_path temp; \
                             scgi_temp_path temp; uwsgi_temp_path temp;";

/// Starts nginx with `servers` in its `http` block and its files in `directory`. Returns when `address` takes connections.
pub fn start(directory: &Path, servers: &str, address: SocketAddr) -> Result<LoggedChild> {
    fs::write(directory.join("nginx.conf"), format!("{MAIN_SETTINGS}\nhttp {{\n{HTTP_SETTINGS}\n{servers}\n}}\n"))?;
    let mut command = Command::new(system_program("nginx")?);
    command.args(["-c", "nginx.conf", "-e", "stderr", "-p"]).arg(directory);
    let mut nginx = LoggedChild::new("nginx", directory.join("nginx.log"));
    nginx.start(&mut command, START_TIMEOUT, |_| Ok(TcpStream::connect(address).is_ok()))?;
    Ok(nginx)
}
