//! The first program of each language's guide, on `mq up --database`, which creates the tables.
//!
//! `txn/clients/conformance/releases/Makefile` builds them from the pages of today or of a release, and runs these tests.

use std::process::Command;

use mq_test_support::{equal, eventually, matching};
use mq_testkit::database::DatabaseKind;
use mq_testkit::process::{MqProcess, SMALL_FILES, free_ports, service_directory};
use mq_testkit::service::ServiceProcess;
use sqlx::SqlitePool;
use tempfile::TempDir;
use url::Url;

use super::database::ServiceDatabase;

/// The key of the guides' message.
const ORDER: &str = "order-42";
/// The orders for which the first Rust program has issued a packet.
const PACKETS: &str = "SELECT CAST(order_id AS CHAR(1)) FROM packets";

/// A user's directory, and the `mq up` that runs beside it.
struct Shop {
    mq: MqProcess,
    database_url: String,
    directory: TempDir,
}

impl Shop {
    fn on_sqlite() -> Self {
        let directory = tempfile::tempdir().unwrap();
        let url = format!("sqlite://{}", directory.path().join("shop.db").display());
        Self::start(directory, url)
    }

    fn on(database: &ServiceDatabase) -> Self {
        Self::start(tempfile::tempdir().unwrap(), database.url.clone())
    }

    fn start(directory: TempDir, database_url: String) -> Self {
        let mut mq = MqProcess::new(directory.path(), SMALL_FILES).unwrap();
        mq.arguments = vec!["--database".to_owned(), database_url.clone()];
        mq.start().unwrap();
        Self { mq, database_url, directory }
    }

    fn command(&self, language: &str, program: &str) -> Command {
        let mut command = Command::new(service_directory(language).join(program));
        command.current_dir(self.directory.path()).env("CHECKBACK_BROKER", self.mq.grpc.to_string());
        command
    }

    /// Starts the first Rust program, and pays order 7.
    async fn pay_in_tutorial(&self, program: &str) -> ServiceProcess {
        let [port] = free_ports().unwrap();
        let address = format!("127.0.0.1:{port}");
        let mut command = self.command("rust", program);
        command.env("NAMESRV_ADDR", self.mq.name_server.to_string()).env("DATABASE_URL", &self.database_url);
        command.env("LISTEN", &address);
        let mut service = ServiceProcess::spawn(command);
        eventually("the order is paid", async || {
            service.assert_running();
            let mut curl = tokio::process::Command::new("curl");
            curl.args(["--silent", "--show-error", "--fail", "--noproxy", "*", "--request", "POST"]);
            let output = curl.arg(format!("http://{address}/orders/7/pay")).output().await.unwrap();
            matching(output, |output| output.status.success())
        })
        .await;
        service
    }

    async fn wait_for_sqlite_row(&self, query: &'static str, expected: &str) {
        let pool = SqlitePool::connect(&self.database_url).await.unwrap();
        eventually("the message has its effect", async || {
            let rows: Vec<String> =
                sqlx::query_scalar(query).fetch_all(&pool).await.map_err(|error| error.to_string())?;
            equal(rows, [expected])
        })
        .await;
    }
}

impl Drop for Shop {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("==== mq\n{}", self.mq.log());
        }
    }
}

async fn assert_writes_a_receipt(language: &str) {
    let shop = Shop::on_sqlite();
    let mut program = ServiceProcess::spawn(shop.command(language, "first"));
    assert_eq!(program.responses("handled", 1).await, [ORDER]);
    shop.wait_for_sqlite_row("SELECT order_key FROM receipts", ORDER).await;
}

async fn assert_issues_a_packet(kind: DatabaseKind, program: &str) {
    let database = ServiceDatabase::create(kind).await;
    let shop = Shop::on(&database);
    let _service = shop.pay_in_tutorial(program).await;
    eventually("the packet is issued", async || equal(database.texts(PACKETS).await, ["7"])).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the programs that `make test-releases` builds"]
async fn go_program_writes_a_receipt() {
    Box::pin(assert_writes_a_receipt("go")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the programs that `make test-releases` builds"]
async fn python_program_writes_a_receipt() {
    Box::pin(assert_writes_a_receipt("python")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the programs that `make test-releases` builds"]
async fn typescript_program_writes_a_receipt() {
    Box::pin(assert_writes_a_receipt("typescript")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the programs that `make test-releases` builds"]
async fn spring_program_handles_its_message() {
    let database = ServiceDatabase::create(DatabaseKind::Postgres).await;
    let shop = Shop::on(&database);
    let url = Url::parse(&database.proxy().url).unwrap();
    let jdbc_url = format!("jdbc:postgresql://127.0.0.1:{}{}", url.port().unwrap(), url.path());
    let mut command = shop.command("spring", "first");
    command.env("SPRING_DATASOURCE_URL", jdbc_url).env("SPRING_DATASOURCE_USERNAME", url.username());
    let mut program = ServiceProcess::spawn(command);
    assert_eq!(program.responses("handled", 1).await, [ORDER]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the programs that `make test-releases` builds"]
async fn rust_on_sqlite_issues_a_packet() {
    let shop = Shop::on_sqlite();
    let _service = shop.pay_in_tutorial("first").await;
    shop.wait_for_sqlite_row(PACKETS, "7").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the programs that `make test-releases` builds"]
async fn rust_on_postgres_issues_a_packet() {
    Box::pin(assert_issues_a_packet(DatabaseKind::Postgres, "first-postgres")).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs the programs that `make test-releases` builds"]
async fn rust_on_mysql_issues_a_packet() {
    Box::pin(assert_issues_a_packet(DatabaseKind::MySql, "first-mysql")).await;
}
