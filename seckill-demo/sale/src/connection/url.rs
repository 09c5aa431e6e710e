//! Parses `redis[s]://[USER:PASSWORD@]HOST[:PORT][,HOST[:PORT]…][/DATABASE][?OPTIONS]`. The redis crate parses the URL of each
//! host. No error repeats a part of the URL that may be a password.

use std::collections::HashMap;
use std::io;
use std::path::Path;

use redis::io::tcp::TcpSettings;
use redis::{Client, IntoConnectionInfo, RedisError, TlsCertificates};
use thiserror::Error;

/// The options that the redis crate reads by itself, most of them for Unix sockets.
const LIBRARY_OPTIONS: [&str; 4] = ["protocol", "db", "user", "pass"];

#[derive(Debug, Error)]
pub enum RedisUrlError {
    #[error("the Redis URL must look like redis[s]://[USER:PASSWORD@]HOST[:PORT][,HOST[:PORT]][/DATABASE][?OPTIONS]")]
    Malformed,
    #[error("the Redis URL is invalid: {0}")]
    Invalid(#[from] RedisError),
    #[error("the Redis URL has an unknown option: use cacert, sentinel_master, sentinel_username or sentinel_password")]
    UnknownOption,
    #[error("cannot read {path}, the cacert of the Redis URL: {error}")]
    Certificate { path: String, error: io::Error },
}

pub(super) struct RedisUrl {
    /// One client for each host. There is at least one.
    pub(super) hosts: Vec<Client>,
    /// These replace the root certificates of the system.
    pub(super) certificates: Option<TlsCertificates>,
    /// Present if the hosts are sentinels. The URL's user, password and database are then those of the master.
    pub(super) sentinel: Option<SentinelOptions>,
}

pub(super) struct SentinelOptions {
    pub(super) master_name: String,
    pub(super) username: Option<String>,
    pub(super) password: Option<String>,
}

impl RedisUrl {
    pub(super) fn parse(url: &str) -> Result<RedisUrl, RedisUrlError> {
        let urls = split_hosts(url).ok_or(RedisUrlError::Malformed)?;
        let first = urls.first().and_then(|url| redis::parse_redis_url(url)).ok_or(RedisUrlError::Malformed)?;
        let mut options: HashMap<String, String> = first.query_pairs().into_owned().collect();
        let certificates = options.remove("cacert").map(read_certificates).transpose()?;
        let sentinel = options.remove("sentinel_master").map(|master_name| SentinelOptions {
            master_name,
            username: options.remove("sentinel_username"),
            password: options.remove("sentinel_password"),
        });
        if options.keys().any(|name| !LIBRARY_OPTIONS.contains(&name.as_str())) {
            return Err(RedisUrlError::UnknownOption);
        }
        let hosts = urls.iter().map(|url| client(url, certificates.as_ref())).collect::<Result<_, _>>()?;
        Ok(RedisUrl { hosts, certificates, sentinel })
    }
}

/// Returns one URL for each host.
fn split_hosts(url: &str) -> Option<Vec<String>> {
    let (scheme, rest) = url.split_once("://")?;
    let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
    let (credentials, hosts) = authority.split_at(authority.rfind('@').map_or(0, |at| at + 1));
    Some(hosts.split(',').map(|host| format!("{scheme}://{credentials}{host}{path}")).collect())
}

fn read_certificates(path: String) -> Result<TlsCertificates, RedisUrlError> {
    match mq_files::read_text(Path::new(&path)) {
        Ok(pem) => Ok(TlsCertificates { client_tls: None, root_cert: Some(pem.into_bytes()) }),
        Err(error) => Err(RedisUrlError::Certificate { path, error }),
    }
}

fn client(url: &str, certificates: Option<&TlsCertificates>) -> Result<Client, RedisError> {
    let tcp = TcpSettings::default();
    // Nobody resets the connections to a machine that vanished.
    #[cfg(target_os = "linux")]
    let tcp = tcp.set_user_timeout(super::RESPONSE_TIMEOUT);
    let info = url.into_connection_info()?.set_tcp_settings(tcp);
    match certificates {
        Some(certificates) => Client::build_with_tls(info, certificates.clone()),
        None => Client::open(info),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_host_gets_the_credentials_and_the_database() {
        let url = RedisUrl::parse("redis://sale:a,b%40c@one:7000,[::1]:7001,three/2?sentinel_master=shop").unwrap();
        let infos: Vec<_> = url.hosts.iter().map(Client::get_connection_info).collect();
        let addresses: Vec<_> = infos.iter().map(|info| info.addr().to_string()).collect();
        assert_eq!(addresses, ["one:7000", "::1:7001", "three:6379"]);
        for settings in infos.iter().map(|info| info.redis_settings()) {
            assert_eq!((settings.username(), settings.password(), settings.db()), (Some("sale"), Some("a,b@c"), 2));
        }
        assert_eq!(url.sentinel.unwrap().master_name, "shop");
    }

    #[test]
    fn invalid_url_is_explained_without_its_password() {
        let cases = [
            ("localhost:6379", "must look like"),
            ("http://:secret@host", "must look like"),
            ("redis://:secret@host,other:port", "is invalid"),
            ("redis://:secret@host?master=shop", "unknown option"),
            ("rediss://:secret@host?cacert=/missing.pem", "cannot read /missing.pem"),
        ];
        for (url, expected) in cases {
            let error = RedisUrl::parse(url).err().unwrap().to_string();
            assert!(error.contains(expected) && !error.contains("secret"), "{url}: {error}");
        }
    }
}
