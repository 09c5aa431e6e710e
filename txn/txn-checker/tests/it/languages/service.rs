//! A service in Java, Go or Python as a child process: a driver, which runs the cases that the test names, or an example.
//! The drivers are in `mq-core/testing/mq-lab/clients/contract`.

use std::fs::File;
use std::io::Write;
use std::process::{Child, Command, Stdio};

use mq_test_support::{eventually, workspace};
use tempfile::TempDir;

use super::deployment::{CONSUMER_GROUP, Deployment, GROUP, TOPIC};

/// A language and one of its database libraries.
#[derive(Clone, Copy, Debug)]
pub(super) struct Variant {
    language: &'static str,
    name: &'static str,
}

pub(super) const SPRING_JDBC: Variant = Variant { language: "spring", name: "jdbc" };
pub(super) const SPRING_JPA: Variant = Variant { language: "spring", name: "jpa" };
/// These two have a routing `DataSource` that connects lazily.
pub(super) const SPRING_JDBC_ROUTING: Variant = Variant { language: "spring", name: "jdbc,routing" };
pub(super) const SPRING_JPA_ROUTING: Variant = Variant { language: "spring", name: "jpa,routing" };
/// It does not use our starter, and takes its verdict from `afterCompletion`.
pub(super) const SPRING_CONTROL: Variant = Variant { language: "spring", name: "control" };
pub(super) const GO_SQL: Variant = Variant { language: "go", name: "sql" };
pub(super) const GO_PGX: Variant = Variant { language: "go", name: "pgx" };
pub(super) const PYTHON_PSYCOPG: Variant = Variant { language: "python", name: "psycopg" };
pub(super) const PYTHON_SQLALCHEMY: Variant = Variant { language: "python", name: "sqlalchemy" };
pub(super) const PYTHON_DJANGO: Variant = Variant { language: "python", name: "django" };

/// Dropping it kills it. If the test has failed, that also prints its output.
pub(super) struct ServiceProcess {
    child: Child,
    directory: TempDir,
}

impl ServiceProcess {
    pub(super) async fn driver(deployment: &Deployment, variant: Variant) -> Self {
        Self::start(deployment, variant, "driver", &["--topic", TOPIC, "--variant", variant.name]).await
    }

    /// Starts the example of the variant's language.
    pub(super) async fn example(deployment: &Deployment, variant: Variant) -> Self {
        Self::start(deployment, variant, "example", &["--consumer-group", CONSUMER_GROUP]).await
    }

    async fn start(deployment: &Deployment, variant: Variant, program: &str, arguments: &[&str]) -> Self {
        let program = workspace().join(format!("target/contract-{}/{program}", variant.language));
        let directory = tempfile::tempdir().unwrap();
        let log = |name: &str| File::create(directory.path().join(name)).unwrap();
        let child = Command::new(&program)
            .args(["--database", &deployment.database.proxy.url, "--group", GROUP])
            .args(["--broker", &deployment.broker.to_string(), "--nameserver", &deployment.name_server])
            .args(arguments)
            // The official clients write their logs below the home directory.
            .env("HOME", directory.path())
            .current_dir(directory.path())
            .stdin(Stdio::piped())
            .stdout(log("stdout"))
            .stderr(log("stderr"))
            .spawn()
            .unwrap_or_else(|error| panic!("{}: {error}; `make test-languages` builds it", program.display()));
        let mut service = Self { child, directory };
        service.wait_for_output("the service is ready", |lines| lines.contains(&"ready").then_some(())).await;
        service
    }

    /// Sends the line `command key` to a driver.
    pub(super) fn send(&mut self, command: &str, key: &str) {
        writeln!(self.child.stdin.as_mut().unwrap(), "{command} {key}").unwrap();
    }

    /// Waits for the first `count` lines about `key`, and returns them without the key.
    pub(super) async fn responses(&mut self, key: &str, count: usize) -> Vec<String> {
        let find = |lines: &[&str]| {
            let about_key = lines.iter().filter_map(|line| line.strip_prefix(key)?.strip_prefix(' '));
            let responses: Vec<String> = about_key.take(count).map(str::to_owned).collect();
            (responses.len() == count).then_some(responses)
        };
        self.wait_for_output(&format!("{count} responses about {key}"), find).await
    }

    /// Runs a case until it ends or stops, and returns the response.
    pub(super) async fn run(&mut self, command: &str, key: &str) -> String {
        self.send(command, key);
        self.responses(key, 1).await.remove(0)
    }

    /// Lets a stopped case continue, and returns its last response.
    pub(super) async fn resume(&mut self, key: &str) -> String {
        self.send("resume", key);
        self.responses(key, 2).await.remove(1)
    }

    /// Kills it with SIGKILL and waits for its end.
    pub(super) fn kill(&mut self) {
        self.assert_running();
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Returns all that it has written so far.
    pub(super) fn output(&self) -> String {
        self.read("stdout") + &self.read("stderr")
    }

    async fn wait_for_output<T>(&mut self, condition: &str, find: impl Fn(&[&str]) -> Option<T>) -> T {
        eventually(condition, async || {
            self.assert_running();
            let output = self.read("stdout");
            let complete_lines: Vec<&str> =
                output.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')).collect();
            find(&complete_lines)
        })
        .await
    }

    fn assert_running(&mut self) {
        assert_eq!(self.child.try_wait().unwrap(), None, "the service has ended by itself");
    }

    fn read(&self, log: &str) -> String {
        String::from_utf8_lossy(&std::fs::read(self.directory.path().join(log)).unwrap_or_default()).into_owned()
    }
}

impl Drop for ServiceProcess {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        if std::thread::panicking() {
            eprintln!("==== the service's stderr\n{}\n==== its stdout\n{}", self.read("stderr"), self.read("stdout"));
        }
    }
}
