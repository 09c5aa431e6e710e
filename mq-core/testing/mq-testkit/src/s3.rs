//! A real S3 server for one test: SeaweedFS with its own directory, its own ports of loopback and one bucket. Dropping it ends it.
//!
//! Requests go through curl, so that they share no code with the broker. Processes in other network namespaces cannot reach it.

use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use tempfile::TempDir;

use crate::child::LoggedChild;
use crate::process::{START_TIMEOUT, free_ports};
use crate::programs::conda_program;

/// The servers in the process. Each has a port for HTTP and one for gRPC.
const COMPONENTS: [&str; 4] = ["s3", "master", "volume", "filer"];
const PROBE_KEY: &str = "ready";

pub struct S3Server {
    address: SocketAddr,
    /// SeaweedFS binds these sockets outside its directory, and leaves them behind when it is killed.
    sockets: Vec<String>,
    child: LoggedChild,
    directory: TempDir,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct S3Object {
    pub key: String,
    pub bytes: u64,
}

impl S3Server {
    pub const BUCKET: &str = "archive";
    /// The server also takes a bucket's name from a host name that ends in this.
    pub const DOMAIN: &str = "s3.localhost";
    pub const REGION: &str = "us-east-1";
    pub const ACCESS_KEY: &str = "test-access";
    pub const SECRET_KEY: &str = "test-secret";

    /// Returns once the bucket accepts objects.
    pub async fn start() -> Result<Self> {
        tokio::task::spawn_blocking(|| Self::start_in(TempDir::new()?)).await?
    }

    /// Like [`start`](Self::start), but blocks the thread, as all other methods do.
    pub fn start_in(directory: TempDir) -> Result<Self> {
        let program = conda_program("weed")?;
        let ports: [u16; 2 * COMPONENTS.len()] = free_ports()?;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, ports[0]));
        let mut command = Command::new(program);
        // It also binds Unix sockets, whose paths must be short.
        command.current_dir(directory.path());
        command.env("AWS_ACCESS_KEY_ID", Self::ACCESS_KEY).env("AWS_SECRET_ACCESS_KEY", Self::SECRET_KEY);
        command.args(["-logtostderr", "server", "-dir=.", "-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
        command.args(["-ip=127.0.0.1", "-master.telemetry=false", "-s3", "-s3.iam=false", "-s3.port.iceberg=0"]);
        command.args(["-master.volumeSizeLimitMB=1024", "-volume.max=100", "-volume.minFreeSpace=0"]);
        command.arg(format!("-s3.domainName={}", Self::DOMAIN));
        let mut sockets = Vec::new();
        for (name, pair) in COMPONENTS.iter().zip(ports.chunks(2)) {
            command.args([format!("-{name}.port={}", pair[0]), format!("-{name}.port.grpc={}", pair[1])]);
            sockets.push(format!("/tmp/seaweedfs-{name}-grpc-{}.sock", pair[1]));
        }
        let mut child = LoggedChild::new("weed", directory.path().join("weed.log"));
        child.start(&mut command, START_TIMEOUT, |_| accepts_objects(address))?;
        let server = Self { address, sockets, child, directory };
        server.delete(PROBE_KEY)?;
        Ok(server)
    }

    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    #[must_use]
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.address)
    }

    pub fn process_id(&self) -> Result<u32> {
        self.child.id().context("weed does not run")
    }

    /// The settings that let a broker archive its log here.
    #[must_use]
    pub fn settings(&self) -> Vec<(String, String)> {
        settings_at(self.address)
    }

    /// The settings as lines of a broker.conf.
    #[must_use]
    pub fn configuration(&self) -> String {
        Self::configuration_at(self.address)
    }

    /// The lines of a broker.conf for a server, or a proxy of one, at this address.
    #[must_use]
    pub fn configuration_at(address: SocketAddr) -> String {
        settings_at(address).iter().map(|(name, value)| format!("{name}={value}\n")).collect()
    }

    /// Lists all objects, sorted by key.
    pub fn objects(&self) -> Result<Vec<S3Object>> {
        let mut objects = Vec::new();
        let mut continuation = String::new();
        loop {
            let url = format!("{}/{}?{continuation}list-type=2", self.endpoint(), Self::BUCKET);
            let page = String::from_utf8(Self::request(&[url])?)?;
            for entry in page.split("<Contents>").skip(1) {
                let key = xml_text(entry, "Key").context("an object has no key")?.to_owned();
                let bytes = xml_text(entry, "Size").context("an object has no size")?.parse()?;
                objects.push(S3Object { key, bytes });
            }
            let Some(token) = xml_text(&page, "NextContinuationToken") else { break };
            continuation = format!("continuation-token={}&", token.replace('/', "%2F"));
        }
        objects.sort();
        Ok(objects)
    }

    pub fn get(&self, key: &str) -> Result<Vec<u8>> {
        Self::request(&[Self::url(self.address, key)])
    }

    pub fn put(&self, key: &str, bytes: &[u8]) -> Result<()> {
        let file = self.directory.path().join("upload");
        std::fs::write(&file, bytes)?;
        Self::request(&["--upload-file".into(), file.display().to_string(), Self::url(self.address, key)]).map(drop)
    }

    pub fn delete(&self, key: &str) -> Result<()> {
        Self::request(&["--request".into(), "DELETE".into(), Self::url(self.address, key)]).map(drop)
    }

    /// The URL of an object at a server or its proxy.
    #[must_use]
    pub fn url(address: SocketAddr, key: &str) -> String {
        format!("http://{address}/{}/{key}", Self::BUCKET)
    }

    /// Runs curl with signed requests, and returns its output.
    pub fn request(arguments: &[String]) -> Result<Vec<u8>> {
        let output = curl().args(arguments).output().context("curl does not start")?;
        ensure!(output.status.success(), "curl {arguments:?} failed: {}", String::from_utf8_lossy(&output.stderr));
        Ok(output.stdout)
    }
}

impl Drop for S3Server {
    fn drop(&mut self) {
        for socket in &self.sockets {
            let _ = std::fs::remove_file(socket);
        }
    }
}

fn settings_at(address: SocketAddr) -> Vec<(String, String)> {
    let endpoint = format!("http://{address}");
    let settings = [
        ("objectStoreEndpoint", endpoint.as_str()),
        ("objectStoreBucket", S3Server::BUCKET),
        ("objectStoreAccessKey", S3Server::ACCESS_KEY),
        ("objectStoreSecretKey", S3Server::SECRET_KEY),
    ];
    settings.iter().map(|&(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn curl() -> Command {
    let mut curl = Command::new("curl");
    curl.args(["--no-progress-meter", "--fail", "--fail-early", "--noproxy", "*", "--max-time", "120"]);
    curl.args(["--aws-sigv4", &format!("aws:amz:{}:s3", S3Server::REGION)]);
    curl.args(["--user", &format!("{}:{}", S3Server::ACCESS_KEY, S3Server::SECRET_KEY)]);
    curl.args(["--header", "x-amz-content-sha256: UNSIGNED-PAYLOAD"]);
    curl
}

/// Creates the bucket and puts an object. The server listens before it can store one.
fn accepts_objects(address: SocketAddr) -> Result<bool> {
    let put = |url: String, body: &str| {
        let output = curl().args(["--request", "PUT", "--data-binary", body, &url]).output();
        output.map(|output| output.status.success()).context("curl does not start")
    };
    put(format!("http://{address}/{}", S3Server::BUCKET), "")?;
    put(S3Server::url(address, PROBE_KEY), "x")
}

fn xml_text<'x>(xml: &'x str, element: &str) -> Option<&'x str> {
    let (_, rest) = xml.split_once(&format!("<{element}>"))?;
    rest.split_once('<').map(|(text, _)| text).filter(|text| !text.is_empty())
}
