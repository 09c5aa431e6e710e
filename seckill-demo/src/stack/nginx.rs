//! nginx in front of the services. `docker/compose.shop.yaml` uses the same configuration.

use std::net::SocketAddr;
use std::path::Path;

use anyhow::{Context, Result};

use super::process::ProcessSpec;
use super::programs::StackAddresses;

/// Debian's place for it, where only root's PATH leads.
const DEBIAN_NGINX_PATH: &str = "/usr/sbin/nginx";
const CONFIGURATION: &str = include_str!("../../../docker/nginx/nginx.conf");

/// Creates nginx with its files in `directory`.
pub(super) fn program(directory: &Path, listen: SocketAddr, at: &StackAddresses) -> Result<ProcessSpec> {
    std::fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
    for (name, text) in [("nginx.conf", configuration(listen, at)?), ("demo.conf", demo_locations(at))] {
        let file = directory.join(name);
        std::fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))?;
    }
    let directory = directory.display().to_string();
    // Workers of a master that runs as root would run as a user who may not read the directory.
    let user = if rustix::process::geteuid().is_root() { "user root;" } else { "" };
    let path = if Path::new(DEBIAN_NGINX_PATH).exists() { DEBIAN_NGINX_PATH } else { "nginx" };
    Ok(ProcessSpec::new("nginx", path).args(["-p", &directory, "-c", "nginx.conf", "-e", "stderr", "-g", user]))
}

/// Replaces the usual addresses by those of this stack.
fn configuration(listen: SocketAddr, at: &StackAddresses) -> Result<String> {
    let usual = StackAddresses::usual()?;
    let services = |at: &StackAddresses| {
        [at.orders, at.red_packets, at.sale, at.points, at.logistics, at.notifications, at.analytics]
            .map(|at| format!("server {at};"))
    };
    let text = CONFIGURATION.replace("listen 8080;", &format!("listen {listen};"));
    Ok(services(&usual).iter().zip(services(at)).fold(text, |text, (usual, now)| text.replace(usual, &now)))
}

/// The paths that only a demo has: those of the supervisor, and the page and the controls of the simulated payment gateway.
/// nginx caches the pages.
fn demo_locations(StackAddresses { site, gateway, .. }: &StackAddresses) -> String {
    format!(
        "location ~ ^/($|assets/) {{ proxy_pass http://{site}; proxy_cache shared; proxy_cache_key $uri; gzip on; gzip_types text/javascript text/css; }}
location ~ ^/(demo|faults)(/|$) {{ proxy_pass http://{site}; proxy_read_timeout 10m; }}
location = /gateway/faults {{ proxy_pass http://{gateway}/faults; }}
location = /gateway/pending-refunds {{ proxy_pass http://{gateway}/pending-refunds; }}
location /gateway/payments/ {{ proxy_pass http://{gateway}/payments/; }}
location /gateway/checkout/ {{ proxy_pass http://{gateway}/checkout/; }}
location = /openapi/demo.json {{ proxy_pass http://{site}/openapi.json; }}
"
    )
}
