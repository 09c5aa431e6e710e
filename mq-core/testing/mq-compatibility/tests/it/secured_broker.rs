//! An `mq up` that enforces authentication and TLS, for the programs that use Apache's remoting clients.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use mq_test_support::TIMEOUT;
use mq_testkit::process::{MqProcess, free_ports};
use mq_testkit::security::{TestSecurity, UserTarget};
use tempfile::TempDir;

/// The user that has only Pub and Sub.
const USER: &str = "service";
/// A scenario keeps its connections for seconds, so a sample sees each of them.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Transport {
    Tls,
    /// The broker accepts this from loopback peers.
    PlainText,
}

pub(crate) struct SecuredBroker {
    pub(crate) mq: MqProcess,
    pub(crate) security: TestSecurity,
    /// It is also the home directory of the program.
    pub(crate) directory: TempDir,
    metrics_port: u16,
}

impl SecuredBroker {
    /// Starts it with a Super user, and with [`USER`], who has Pub and Sub on `resources`.
    pub(crate) fn start(resources: &[&str]) -> Self {
        let directory = TempDir::new().unwrap();
        let security = TestSecurity::new(directory.path()).unwrap();
        let [metrics_port] = free_ports().unwrap();
        let metrics = format!("metricsExporterType=PROM\nmetricsPromExporterPort={metrics_port}\n");
        let mut mq = security.mq(directory.path(), &format!("{}{metrics}", mq_lab::SHORT_TIMES)).unwrap();
        security.add_user(UserTarget::Store(&mq.store()), USER, resources).unwrap();
        mq.start().unwrap();
        Self { mq, security, directory, metrics_port }
    }

    /// The credentials of both users, and the options with which a JVM uses TLS and verifies the certificate.
    pub(crate) fn environment(&self) -> Vec<(&'static str, String)> {
        let mut variables = self.security.user_environment(USER);
        variables.extend([
            ("MQ_ADMIN_ACCESS_KEY", TestSecurity::ADMIN.to_owned()),
            ("MQ_ADMIN_SECRET_KEY", TestSecurity::secret(TestSecurity::ADMIN)),
            mq_lab::java::tls_variable(&self.security.ca),
        ]);
        variables
    }

    /// Calls `run`, and returns `PlainText` if the broker has had a connection without TLS meanwhile.
    pub(crate) fn transport_during(&self, run: impl FnOnce()) -> Transport {
        let port = self.metrics_port;
        std::thread::scope(|scope| {
            // A panic in `run` also drops the sender.
            let (running, ended) = mpsc::channel::<()>();
            let sampler = scope.spawn(move || {
                while ended.recv_timeout(SAMPLE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    if is_above_zero(port, "checkback_plain_text_connections") {
                        return Transport::PlainText;
                    }
                }
                Transport::Tls
            });
            run();
            drop(running);
            sampler.join().unwrap()
        })
    }

    /// Clients do not notice that a one-way request is rejected, and they only log the rejection of some others.
    pub(crate) fn assert_no_rejections(&self) {
        for counter in ["checkback_authentication_failures_total", "checkback_denied_requests_total"] {
            assert!(!is_above_zero(self.metrics_port, counter), "{counter} is not 0:\n{}", self.mq.log());
        }
    }
}

fn is_above_zero(metrics_port: u16, metric: &str) -> bool {
    let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, metrics_port)).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(b"GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let row = response.lines().find_map(|line| line.strip_prefix(metric)?.rsplit_once(' '));
    let (_labels, value) = row.unwrap_or_else(|| panic!("{metric} is missing:\n{response}"));
    value.parse::<f64>().unwrap() > 0.0
}
