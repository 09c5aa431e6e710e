//! The programs of the stack with their command lines, for the demo and the replays.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use order_service::orders;

use super::database;
use super::nginx;
use super::process::{ProcessSpec, child_command};
use super::ready::ReadinessProbe;

/// The secrets that the services of one stack share. Only for a demo on loopback.
pub const GATEWAY_API_KEY: &str = "checkback-demo-gateway";
pub const GATEWAY_WEBHOOK_SECRET: &str = "checkback-demo-webhooks";
const PARTNERS_SECRET: &str = "checkback-demo-partners";
pub const SESSION_KEY: &str = "checkback-demo-sessions";
pub const ADMIN_TOKEN: &str = "checkback-demo-admin";
/// The password of everybody in `PRESET_USERS`.
pub const PASSWORD: &str = "demo-password";
pub const USERS: [&str; 3] = ["ada", "bob", "cleo"];

pub const NAME_SERVER_PORT: u16 = 9876;
pub const PROXY_PORT: u16 = 8080;
pub const BROKER_PORT: u16 = 10911;
/// A broker also takes the port two below its own, which is its VIP port, and the next one above, for its slaves.
pub const BROKER_PORT_OFFSETS: [i16; 2] = [-2, 1];

/// Redis warns about these kernel settings at each start. They do not matter for the few kilobytes of a demo, and no option
/// turns the warnings off.
const REDIS_TUNING_ADVICE: &[&str] = &["overcommit_memory", "Transparent Huge Pages", "TCP backlog"];

/// The listen addresses of one stack, all on loopback.
#[derive(Clone, Copy, Debug)]
pub struct StackAddresses {
    /// nginx, which leads to all services.
    pub proxy: SocketAddr,
    pub name_server: SocketAddr,
    /// The only broker, or the first replica of a group.
    pub broker: SocketAddr,
    pub gateway: SocketAddr,
    pub orders: SocketAddr,
    pub red_packets: SocketAddr,
    pub sale: SocketAddr,
    pub points: SocketAddr,
    pub logistics: SocketAddr,
    pub notifications: SocketAddr,
    pub partners: SocketAddr,
    pub analytics: SocketAddr,
    /// The supervisor, with the pages and the fault switches.
    pub site: SocketAddr,
}

impl StackAddresses {
    /// The usual port of each part.
    pub fn usual() -> Result<Self> {
        Self::choose(|_, port, _| Ok(port))
    }

    /// The probe of a broker that is no replica.
    #[must_use]
    pub fn broker_probe(&self) -> ReadinessProbe {
        ReadinessProbe::Broker { broker: self.broker, name_server: self.name_server }
    }

    /// `port` chooses the port of a part by its name, its usual port, and the offsets of further ports that it takes.
    pub fn choose(mut port: impl FnMut(&str, u16, &[i16]) -> Result<u16>) -> Result<Self> {
        let mut at = |name, usual| port(name, usual, &[]).map(loopback);
        Ok(Self {
            proxy: at("nginx", PROXY_PORT)?,
            name_server: at("name server", NAME_SERVER_PORT)?,
            orders: at("order service", 8091)?,
            gateway: at("payment gateway", 8082)?,
            red_packets: at("red packets", 8083)?,
            sale: at("flash sale", 8084)?,
            points: at("points", 8085)?,
            logistics: at("logistics", 8086)?,
            notifications: at("notifications", 8087)?,
            partners: at("partners", 8088)?,
            analytics: at("analytics", 8089)?,
            site: at("pages", 8090)?,
            broker: loopback(port("broker", BROKER_PORT, &BROKER_PORT_OFFSETS)?),
        })
    }
}

#[must_use]
pub fn loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Creates the programs of a stack with its files in `data`.
#[derive(Clone, Debug)]
pub struct ProcessSpecFactory {
    /// The directory of the programs: `mq`, `order-service`, `flash-sale`, and `seckill-demo` for the simulators and the
    /// replay's rivals.
    bin: PathBuf,
    data: PathBuf,
    at: StackAddresses,
    /// The URL of all databases, with a placeholder for the service. Without one, each service has an SQLite file.
    pub(super) database_url: Option<String>,
    /// Whether nginx and the console listen on all addresses, and not only on loopback.
    pub(super) is_exposed: bool,
    /// Whether the services publish through the outbox instead of half messages.
    pub(crate) uses_outbox: bool,
}

impl ProcessSpecFactory {
    /// Takes the programs next to the running one.
    pub fn new(data: &Path, at: StackAddresses) -> Result<Self> {
        let me = std::env::current_exe().context("cannot find the path of this program")?;
        Self::from_directory(me.parent().context("this program's path has no directory")?, data, at)
    }

    /// Takes the programs from the directory `bin`.
    pub fn from_directory(bin: &Path, data: &Path, at: StackAddresses) -> Result<Self> {
        std::fs::create_dir_all(data).with_context(|| format!("cannot create {}", data.display()))?;
        Ok(Self {
            bin: bin.to_owned(),
            data: data.to_owned(),
            at,
            database_url: None,
            is_exposed: false,
            uses_outbox: false,
        })
    }

    fn program(&self, name: &'static str, file: &str) -> ProcessSpec {
        // `inbound` logs at the level info that a broker is reachable again.
        let levels = std::env::var("RUST_LOG").unwrap_or("warn,mq_client::client::inbound=info".into());
        ProcessSpec::new(name, self.bin.join(file)).env("RUST_LOG", levels)
    }

    /// A service of the shop. All services get the same secrets and addresses, and each has a database of its own.
    fn service(&self, name: &'static str, file: &str, command: &str, listen: SocketAddr) -> ProcessSpec {
        self.program(name, file)
            .args([command])
            .env("LISTEN", listen.to_string())
            .env("DATABASE_URL", self.database_url(name))
            .env("NAMESRV_ADDR", self.at.name_server.to_string())
            .env("OUTBOX", self.uses_outbox.to_string())
            .env("ORDER_SERVICE_URL", format!("http://{}", self.at.orders))
            .env("GATEWAY_URL", format!("http://{}", self.at.gateway))
            .env("GATEWAY_API_KEY", GATEWAY_API_KEY)
            .env("GATEWAY_WEBHOOK_SECRET", GATEWAY_WEBHOOK_SECRET)
            .env("PARTNERS_URL", format!("http://{}", self.at.partners))
            .env("PARTNERS_SECRET", PARTNERS_SECRET)
            .env("SESSION_KEY", SESSION_KEY)
            .env("ADMIN_TOKEN", ADMIN_TOKEN)
    }

    /// The URL of a service's database.
    #[must_use]
    pub fn database_url(&self, name: &str) -> String {
        match &self.database_url {
            Some(url) => url.replace(database::SERVICE_PLACEHOLDER, name),
            None => shop_platform::database::sqlite_url(&self.database(name)),
        }
    }

    /// The SQLite file of a service.
    #[must_use]
    pub fn database(&self, name: &str) -> PathBuf {
        self.data.join(format!("{name}.db"))
    }

    /// A file or directory of this stack.
    pub(crate) fn file(&self, name: &str) -> PathBuf {
        self.data.join(name)
    }

    /// The program `mq`, without arguments.
    pub(super) fn mq(&self, name: &'static str) -> ProcessSpec {
        self.program(name, "mq")
    }

    /// Writes the `broker.conf`, and returns its path.
    pub(super) fn broker_conf(&self, settings: &str) -> Result<String> {
        let conf = self.file("broker.conf");
        std::fs::write(&conf, settings).with_context(|| format!("cannot write {}", conf.display()))?;
        Ok(conf.display().to_string())
    }

    /// Name server and broker in one process. `settings` are lines of a `broker.conf`.
    pub fn broker(&self, settings: &str) -> Result<ProcessSpec> {
        let store = self.file("store");
        Ok(self.mq("broker").args(["up", "--no-console", "-c", &self.broker_conf(settings)?]).args([
            "--store".into(),
            store.display().to_string(),
            "--port".into(),
            self.at.broker.port().to_string(),
            "--namesrv-port".into(),
            self.at.name_server.port().to_string(),
        ]))
    }

    /// A further broker, with the settings and the name server of [`Self::broker`].
    pub(super) fn other_broker(&self, name: &'static str, port: u16) -> ProcessSpec {
        let [conf, store] = ["broker.conf", name].map(|file| self.file(file).display().to_string());
        self.mq(name).args(["broker", "-c", &conf, "--store", &store, "--set", &format!("brokerName={name}")]).args([
            "--port",
            &port.to_string(),
            "-n",
            &self.at.name_server.to_string(),
        ])
    }

    /// Creates the topics with the `seckill-demo` binary next to the services. The benchmark also runs older versions
    /// of the shop, which may need other topics.
    pub(super) async fn prepare_topics(&self, orders_per_second: u32) -> Result<()> {
        let mut command = child_command(self.bin.join("seckill-demo"));
        command.args(["prepare", "topics", "--orders-per-second", &orders_per_second.to_string()]);
        command.env("NAMESRV_ADDR", self.at.name_server.to_string()).kill_on_drop(true);
        let output = command.output().await.context("cannot start seckill-demo")?;
        ensure!(output.status.success(), "cannot create the topics: {}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    pub(super) fn console(&self, port: u16) -> ProcessSpec {
        let console =
            self.mq("console").args(["console", "-n", &self.at.name_server.to_string(), "--port", &port.to_string()]);
        if self.is_exposed { console.args(["--bind", "0.0.0.0", "--insecure"]) } else { console }
    }

    /// Reservations are stored only in Redis, so every write is logged and nothing is evicted.
    pub fn redis(&self, port: u16) -> Result<ProcessSpec> {
        let dir = self.data.join("redis");
        std::fs::create_dir_all(&dir).with_context(|| format!("cannot create {}", dir.display()))?;
        let settings = ["--bind", "127.0.0.1", "--appendonly", "yes", "--save", "", "--maxmemory-policy", "noeviction"];
        let location = ["--port".to_owned(), port.to_string(), "--dir".to_owned(), dir.display().to_string()];
        let redis = ProcessSpec::new("redis", "redis-server").ignoring(REDIS_TUNING_ADVICE);
        Ok(redis.args(settings).args(location).args(["--loglevel", "warning"]))
    }

    pub fn nginx(&self) -> Result<ProcessSpec> {
        let listen = if self.is_exposed { (Ipv4Addr::UNSPECIFIED, self.at.proxy.port()).into() } else { self.at.proxy };
        nginx::program(&self.data.join("nginx"), listen, &self.at)
    }

    #[must_use]
    pub fn sale(&self, redis_url: &str) -> ProcessSpec {
        let sale = self.service("flash-sale", "flash-sale", "serve", self.at.sale).env("REDIS_URL", redis_url);
        // Thousands of simulated buyers solve their proofs on one machine.
        sale.env("PROOF_DIFFICULTY", "1").env("PROXIES", self.at.proxy.ip().to_string())
    }

    #[must_use]
    pub fn gateway(&self) -> ProcessSpec {
        self.service("gateway", "seckill-demo", "gateway", self.at.gateway)
            .env("WEBHOOK_URL", format!("http://{}/gateway/webhook", self.at.orders))
            // A path, because browsers reach nginx under any name.
            .env("PUBLIC_URL", "/gateway")
    }

    #[must_use]
    pub fn orders(&self) -> ProcessSpec {
        let users = USERS.map(|user| format!("{user}:{PASSWORD}")).join(",");
        let orders = self.service("orders", "order-service", "serve", self.at.orders).env("PRESET_USERS", users);
        // Browsers reach an exposed demo under any name.
        if self.is_exposed { orders.env("RETURN_HOSTS", "*") } else { orders }
    }

    #[must_use]
    pub fn red_packets(&self) -> ProcessSpec {
        self.service("red-packets", "order-service", "red-packets", self.at.red_packets)
    }

    #[must_use]
    pub fn points(&self) -> ProcessSpec {
        self.service("points", "order-service", "points", self.at.points)
    }

    #[must_use]
    pub fn logistics(&self) -> ProcessSpec {
        self.service("logistics", "order-service", "logistics", self.at.logistics)
    }

    #[must_use]
    pub fn notifications(&self) -> ProcessSpec {
        self.service("notifications", "order-service", "notifications", self.at.notifications)
    }

    /// The simulated carrier and the simulated provider of texts.
    #[must_use]
    pub fn partners(&self) -> ProcessSpec {
        self.service("partners", "seckill-demo", "partners", self.at.partners)
    }

    /// Follows the database of the order service.
    #[must_use]
    pub fn analytics(&self) -> ProcessSpec {
        let source = self.database_url("orders");
        self.service("analytics", "order-service", "analytics", self.at.analytics).env("SOURCE_URL", source)
    }

    /// The command that lists, as JSON, the order service's transactions whose messages the broker has lost.
    pub(crate) fn compare_orders(&self, since: Timestamp) -> ProcessSpec {
        self.mq("compare")
            .args(["outbox", "compare", "--json", "--group", orders::service::GROUP])
            .args(["--database", &self.database_url("orders"), "--since", &since.to_string()])
            .env("NAMESRV_ADDR", self.at.name_server.to_string())
    }

    /// The command that publishes the order service's messages again.
    pub(crate) fn republish_orders(&self, since: Timestamp) -> ProcessSpec {
        let republish = self.service("orders", "order-service", "republish", self.at.orders);
        republish.args(["orders", "--since", &since.to_string()])
    }

    /// The order service that sends plain messages. Only the replay uses it.
    #[must_use]
    pub fn rival_orders(&self) -> ProcessSpec {
        self.service("orders", "seckill-demo", "rival-orders", self.at.orders)
    }

    /// The consumer without an inbox. Only the replay uses it.
    #[must_use]
    pub fn rival_red_packets(&self) -> ProcessSpec {
        self.service("red-packets", "seckill-demo", "rival-red-packets", self.at.red_packets)
    }
}
