//! The connection to the flash sale's Redis: a single server, a master with replicas or sentinels, or a cluster. It follows
//! failovers, and never repeats a command that Redis may have executed.

mod discovery;
mod error;
mod url;

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use futures_util::future::BoxFuture;
use redis::aio::{ConnectionLike, MultiplexedConnection};
use redis::cluster_async::ClusterConnection;
use redis::cluster_routing::{MultipleNodeRoutingInfo, RoutingInfo};
use redis::{Cmd, FromRedisValue, RedisResult, Value};
use tokio::sync::OnceCell;
use tokio::time::sleep;

use self::discovery::MasterDiscovery;
pub use self::error::CommandError;
use self::url::RedisUrl;
pub use self::url::RedisUrlError;

/// Longer than Redis takes on a machine that is busy with a sale. After this time nobody knows what Redis did: the gate counts as
/// closed, and a checkback finds out later whether a purchase was reserved.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a redirection or a failed connection, so that a crowd of buyers does not flood Redis.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// Enough to follow a redirection. A buyer does not wait for an election.
const MAX_ATTEMPTS: u32 = 4;

/// A handle that connects at its first use, and again when necessary. The first command after a lost connection fails.
#[derive(Clone)]
pub struct RedisConnection {
    discovery: Arc<MasterDiscovery>,
    /// All commands share the result of one attempt to connect. An empty cell starts the next attempt.
    transport: Arc<ArcSwap<OnceCell<Result<Transport, CommandError>>>>,
}

#[derive(Clone)]
enum Transport {
    Master(MultiplexedConnection),
    Cluster(ClusterConnection),
}

/// The shards of a cluster that get a command.
#[derive(Clone, Copy)]
enum Shards {
    OwnerOfKey,
    All,
}

impl RedisConnection {
    /// seckill-demo/docs/shop.md lists the forms of `url`.
    pub fn new(url: &str) -> Result<RedisConnection, RedisUrlError> {
        mq_net::install_crypto_provider();
        let discovery = Arc::new(MasterDiscovery::new(RedisUrl::parse(url)?));
        Ok(RedisConnection { discovery, transport: Arc::default() })
    }

    /// Sends a command to the master that has its keys.
    pub(crate) async fn query<T: FromRedisValue>(&self, command: &Cmd) -> Result<T, CommandError> {
        let reply = self.execute(command, Shards::OwnerOfKey).await?;
        T::from_redis_value(reply).map_err(|error| CommandError::InDoubt(error.into()))
    }

    /// Sends a command without keys to every master that is connected.
    pub(crate) async fn broadcast(&self, command: &Cmd) -> Result<(), CommandError> {
        self.execute(command, Shards::All).await.map(drop)
    }

    async fn execute(&self, command: &Cmd, shards: Shards) -> Result<Value, CommandError> {
        for _ in 1..MAX_ATTEMPTS {
            match self.attempt(command, shards).await {
                Err(error) if error.is_redirection() => sleep(RETRY_INTERVAL).await,
                result => return result,
            }
        }
        self.attempt(command, shards).await
    }

    async fn attempt(&self, command: &Cmd, shards: Shards) -> Result<Value, CommandError> {
        let cell = self.transport.load_full();
        let connected = cell.get_or_init(|| self.connect()).await;
        let result = match connected {
            Ok(transport) => error::classify(transport.clone().send(command, shards).await),
            Err(error) => Err(error.clone()),
        };
        if connected.is_err() || result.as_ref().is_err_and(CommandError::needs_reconnect) {
            // Another command may have replaced this connection already.
            self.transport.compare_and_swap(&cell, Arc::new(OnceCell::new()));
        }
        result
    }

    /// The future is large and rarely needed. Boxed, it is no part of every command's future.
    fn connect(&self) -> BoxFuture<'_, Result<Transport, CommandError>> {
        Box::pin(async move {
            let connected = self.discovery.connect().await;
            if connected.is_err() {
                sleep(RETRY_INTERVAL).await;
            }
            connected.map_err(CommandError::not_executed)
        })
    }
}

impl Transport {
    async fn send(self, command: &Cmd, shards: Shards) -> RedisResult<Value> {
        match (self, shards) {
            (Transport::Master(mut master), _) => master.req_packed_command(command).await,
            (Transport::Cluster(mut cluster), Shards::OwnerOfKey) => cluster.req_packed_command(command).await,
            (Transport::Cluster(mut cluster), Shards::All) => {
                // Without a response policy, the reply has the error of each master.
                let routing = RoutingInfo::MultiNode((MultipleNodeRoutingInfo::AllMasters, None));
                cluster.route_command(command.clone(), routing).await
            }
        }
    }
}
