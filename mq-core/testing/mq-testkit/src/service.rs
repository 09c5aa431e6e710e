//! A service that uses one of our libraries, as a child process: an example, or a driver, which runs the cases that a test names.
//!
//! The drivers are in `txn/clients/conformance/drivers`. They read lines `COMMAND KEY [OPTION]...`, run them concurrently, and print
//! lines `KEY RESPONSE`. A consumer's responses have the message's body as their key.

#![allow(clippy::unwrap_used, reason = "only tests use this, and their panic prints the service's output")]

use std::collections::HashMap;
use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};

use mq_test_support::eventually;
use tempfile::TempDir;

use crate::process::service_directory;
use crate::programs::assert_declared;

/// Longer output is cut at the front when it is printed.
const MAX_PRINTED_LINES: usize = 500;

/// A language and one of its database libraries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Variant {
    pub language: &'static str,
    pub name: &'static str,
}

pub const SPRING_JDBC: Variant = Variant { language: "spring", name: "jdbc" };
pub const SPRING_JPA: Variant = Variant { language: "spring", name: "jpa" };
pub const SPRING_MYBATIS: Variant = Variant { language: "spring", name: "mybatis" };
pub const SPRING_JOOQ: Variant = Variant { language: "spring", name: "jooq" };
/// These four run on Spring Boot 3.5 instead of 4.
pub const SPRING_3_JDBC: Variant = Variant { language: "spring", name: "jdbc,boot3" };
pub const SPRING_3_JPA: Variant = Variant { language: "spring", name: "jpa,boot3" };
pub const SPRING_3_MYBATIS: Variant = Variant { language: "spring", name: "mybatis,boot3" };
pub const SPRING_3_JOOQ: Variant = Variant { language: "spring", name: "jooq,boot3" };
/// These two have a routing `DataSource` that connects lazily.
pub const SPRING_JDBC_ROUTING: Variant = Variant { language: "spring", name: "jdbc,routing" };
pub const SPRING_JPA_ROUTING: Variant = Variant { language: "spring", name: "jpa,routing" };
/// These two run on Spring Boot 3.5, and on the MySQL URLs in the variable `DRIVER_SHARDS`, separated by spaces.
pub const SPRING_JDBC_SHARDINGSPHERE: Variant = Variant { language: "spring", name: "jdbc,shardingsphere" };
pub const SPRING_JPA_SHARDINGSPHERE: Variant = Variant { language: "spring", name: "jpa,shardingsphere" };
pub const GO_SQL: Variant = Variant { language: "go", name: "sql" };
pub const GO_PGX: Variant = Variant { language: "go", name: "pgx" };
pub const GO_GORM: Variant = Variant { language: "go", name: "gorm" };
pub const GO_GORM_PREPARED: Variant = Variant { language: "go", name: "gorm-prepared" };
pub const PYTHON_PSYCOPG: Variant = Variant { language: "python", name: "psycopg" };
pub const PYTHON_PSYCOPG_ASYNC: Variant = Variant { language: "python", name: "psycopg-async" };
pub const PYTHON_SQLALCHEMY: Variant = Variant { language: "python", name: "sqlalchemy" };
pub const PYTHON_SQLALCHEMY_ASYNC: Variant = Variant { language: "python", name: "sqlalchemy-async" };
pub const PYTHON_DJANGO: Variant = Variant { language: "python", name: "django" };
/// Its transactions are views under `ATOMIC_REQUESTS`.
pub const PYTHON_DJANGO_REQUESTS: Variant = Variant { language: "python", name: "django-requests" };
pub const TYPESCRIPT_PG: Variant = Variant { language: "typescript", name: "pg" };
pub const TYPESCRIPT_POSTGRESJS: Variant = Variant { language: "typescript", name: "postgres" };
pub const TYPESCRIPT_MYSQL2: Variant = Variant { language: "typescript", name: "mysql2" };
pub const TYPESCRIPT_SQLITE: Variant = Variant { language: "typescript", name: "better-sqlite3" };
/// These three choose their driver by the database's URL.
pub const TYPESCRIPT_KYSELY: Variant = Variant { language: "typescript", name: "kysely" };
pub const TYPESCRIPT_DRIZZLE: Variant = Variant { language: "typescript", name: "drizzle" };
pub const TYPESCRIPT_PRISMA: Variant = Variant { language: "typescript", name: "prisma" };
pub const TYPESCRIPT_DRIZZLE_POSTGRESJS: Variant = Variant { language: "typescript", name: "drizzle-postgres" };
/// It sends half messages. Its driver is a part of the relay's tests, so [`Variant::driver`] does not find it.
pub const RUST: Variant = Variant { language: "rust", name: "sea-orm" };
/// The driver of [`RUST`] with the outbox, and a relay in its own process.
pub const RUST_OUTBOX: Variant = Variant { language: "rust", name: "sea-orm,outbox" };

/// What a service connects to. Addresses are separated by semicolons.
pub struct ServiceOptions<'a> {
    /// A URL with a TCP address.
    pub database: &'a str,
    pub group: &'a str,
    pub brokers: &'a str,
    /// The variables for the user and TLS.
    pub environment: &'a [(&'static str, String)],
}

impl Variant {
    /// Returns the command of a driver that publishes to `topic` and consumes it.
    #[must_use]
    pub fn driver(self, options: &ServiceOptions<'_>, topic: &str) -> Command {
        self.command("driver", options, &["--topic", topic, "--variant", self.name])
    }

    /// Returns the command of the language's example.
    #[must_use]
    pub fn example(self, options: &ServiceOptions<'_>, consumer_group: &str) -> Command {
        self.command("example", options, &["--consumer-group", consumer_group])
    }

    fn command(self, program: &str, options: &ServiceOptions<'_>, arguments: &[&str]) -> Command {
        assert_declared("the services in other languages");
        let mut command = Command::new(service_directory(self.language).join(program));
        command.args(["--database", options.database, "--group", options.group]);
        command.args(["--broker", options.brokers]);
        command.args(arguments).envs(options.environment.iter().cloned());
        command
    }
}

/// Dropping it kills it. If the test has failed, that also prints its output.
pub struct ServiceProcess {
    child: Child,
    stdout: BufReader<File>,
    incomplete_line: Vec<u8>,
    responses: HashMap<String, Vec<String>>,
    directory: TempDir,
}

impl ServiceProcess {
    /// Returns when the service is ready.
    pub async fn start(command: Command) -> Self {
        let mut service = Self::spawn(command);
        service.responses("ready", 1).await;
        service
    }

    /// Starts it without waiting. It runs in an empty directory, unless `command` names one.
    #[must_use]
    pub fn spawn(mut command: Command) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let log = |name: &str| File::create(directory.path().join(name)).unwrap();
        command.env("HOME", directory.path());
        if command.get_current_dir().is_none() {
            command.current_dir(directory.path());
        }
        let child = command.stdin(Stdio::piped()).stdout(log("stdout")).stderr(log("stderr")).spawn();
        let hint = "`make -C txn/clients/LANGUAGE example driver` builds it";
        let child = child.unwrap_or_else(|error| panic!("{command:?}: {error}; {hint}"));
        let stdout = BufReader::new(File::open(directory.path().join("stdout")).unwrap());
        Self { child, stdout, incomplete_line: Vec::new(), responses: HashMap::new(), directory }
    }

    /// Sends a line to a driver. `command` may have options behind its first word.
    pub fn send(&mut self, command: &str, key: &str) {
        let mut words: Vec<&str> = command.split(' ').collect();
        words.insert(1, key);
        writeln!(self.child.stdin.as_mut().unwrap(), "{}", words.join(" ")).unwrap();
    }

    /// Returns the responses about `key` without waiting.
    pub fn responses_so_far(&mut self, key: &str) -> &[String] {
        self.assert_running();
        while self.stdout.read_until(b'\n', &mut self.incomplete_line).unwrap() > 0 {
            if self.incomplete_line.ends_with(b"\n") {
                let line = String::from_utf8_lossy(&self.incomplete_line).trim_end().to_owned();
                let (its_key, response) = line.split_once(' ').unwrap_or((line.as_str(), ""));
                self.responses.entry(its_key.to_owned()).or_default().push(response.to_owned());
                self.incomplete_line.clear();
            }
        }
        self.responses.get(key).map(Vec::as_slice).unwrap_or_default()
    }

    /// Waits for the first `count` responses about `key`.
    pub async fn responses(&mut self, key: &str, count: usize) -> Vec<String> {
        let first = async || self.responses_so_far(key).get(..count).map(<[String]>::to_vec);
        eventually(format!("{count} lines begin with {key}"), first).await
    }

    /// Runs a case until it ends or stops, and returns the response.
    pub async fn run(&mut self, command: &str, key: &str) -> String {
        let earlier = self.responses_so_far(key).len();
        self.send(command, key);
        eventually(format!("a response to {command} for {key}"), async || {
            // The service's consumer may get the message before the case ends.
            let mut responses = self.responses_so_far(key)[earlier..].iter();
            responses.find(|response| !matches!(response.as_str(), "handled" | "duplicate")).cloned()
        })
        .await
    }

    #[must_use]
    pub fn process_id(&self) -> u32 {
        self.child.id()
    }

    /// Kills it with SIGKILL and waits for its end.
    pub fn kill(&mut self) {
        self.assert_running();
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Returns all that it has written so far.
    #[must_use]
    pub fn output(&self) -> String {
        self.read("stdout") + &self.read("stderr")
    }

    /// Panics if it has ended.
    pub fn assert_running(&mut self) {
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
            for log in ["stderr", "stdout"] {
                let text = self.read(log);
                let start = text.rmatch_indices('\n').nth(MAX_PRINTED_LINES).map_or(0, |(at, _)| at);
                eprintln!("==== the service's {log}\n{}", &text[start..]);
            }
        }
    }
}
