//! A short-lived cache of topics' routes in the whole cluster, read from the name servers.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mq_net::{Connector, RpcClient};
use mq_protocol::body::{self, MessageQueue, TopicRoute, perm};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::GetRouteInfo;
use parking_lot::Mutex;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tracing::debug;

/// Name servers usually respond within milliseconds. One that takes this long counts as unreachable.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);
/// Cached routes are valid for this time, because all members of a group ask for the same topic when one joins or
/// leaves.
const CACHE_TTL: Duration = Duration::from_secs(2);
const MAX_CACHED_ROUTES: usize = 10_000;

pub(crate) struct RouteCache {
    name_servers: Vec<String>,
    connector: Connector,
    known: Mutex<HashMap<String, (Instant, CachedRoute)>>,
    /// True if no name server responded the last time. Then one request at a time tries again and the others fail at
    /// once, so that they do not all wait.
    is_unreachable: AtomicBool,
    probe: Semaphore,
}

/// `None`: the name servers do not know the topic.
pub(crate) type CachedRoute = Option<Arc<TopicRoute>>;

/// No name server responded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct NameServersUnreachable;

impl RouteCache {
    pub(crate) fn new(name_servers: &[String], connector: Connector) -> Self {
        Self {
            name_servers: name_servers.to_vec(),
            connector,
            known: Mutex::default(),
            is_unreachable: AtomicBool::new(false),
            probe: Semaphore::new(1),
        }
    }

    pub(crate) fn is_alone(&self) -> bool {
        self.name_servers.is_empty()
    }

    /// Returns the readable queues of a topic on all brokers.
    pub(crate) async fn queues(&self, topic: &str) -> Result<Option<BTreeSet<MessageQueue>>, NameServersUnreachable> {
        Ok(self.route(topic).await?.map(|route| readable_queues(topic, &route)))
    }

    pub(crate) async fn route(&self, topic: &str) -> Result<CachedRoute, NameServersUnreachable> {
        if let Some((at, route)) = self.known.lock().get(topic)
            && at.elapsed() < CACHE_TTL
        {
            return Ok(route.clone());
        }
        let _probe = match self.is_unreachable.load(Ordering::Relaxed) {
            true => Some(self.probe.try_acquire().map_err(|_| NameServersUnreachable)?),
            false => None,
        };
        let route = self.query_name_servers(topic).await;
        self.is_unreachable.store(route.is_none(), Ordering::Relaxed);
        let route = route.ok_or(NameServersUnreachable)?;
        let mut known = self.known.lock();
        if known.len() >= MAX_CACHED_ROUTES {
            known.retain(|_, (at, _)| at.elapsed() < CACHE_TTL);
        }
        if known.len() < MAX_CACHED_ROUTES {
            known.insert(topic.to_owned(), (Instant::now(), route.clone()));
        }
        Ok(route)
    }

    /// Asks the name servers in turn. `None`: none of them responded.
    async fn query_name_servers(&self, topic: &str) -> Option<CachedRoute> {
        for addr in &self.name_servers {
            match timeout(REQUEST_TIMEOUT, query(&self.connector, addr, topic))
                .await
                .unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()))
            {
                Ok(route) => return Some(route),
                Err(error) => debug!(name_server = addr, %error, "no route"),
            }
        }
        None
    }
}

async fn query(connector: &Connector, addr: &str, topic: &str) -> io::Result<CachedRoute> {
    let header = GetRouteInfo { topic: topic.into(), accept_standard_json_only: Some(true) };
    let request = Command::request_with(request::GET_ROUTEINFO_BY_TOPIC, &header);
    let response = RpcClient::connect(connector, addr).await?.exchange(request).await?;
    match response.code {
        response::SUCCESS => {}
        response::TOPIC_NOT_EXIST => return Ok(None),
        code => {
            return Err(io::Error::other(format!(
                "rejected with code {code}: {}",
                response.remark.unwrap_or_default()
            )));
        }
    }
    let route: TopicRoute = body::from_json("route", &response.body).map_err(io::Error::other)?;
    Ok(Some(Arc::new(route)))
}

fn readable_queues(topic: &str, route: &TopicRoute) -> BTreeSet<MessageQueue> {
    let queues = route.queue_datas.iter().filter(|data| perm::readable(data.perm)).flat_map(|data| {
        let queue = |queue_id| MessageQueue { topic: topic.into(), broker_name: data.broker_name.clone(), queue_id };
        (0..data.read_queue_nums).map(queue)
    });
    queues.collect()
}

#[cfg(test)]
mod tests {
    use mq_net::{FrameTimeouts, FramedStream, Listener};

    use super::*;

    const ROUTE: &str = r#"{"brokerDatas":[],"filterServerTable":{},"queueDatas":[{"brokerName":"b","perm":6,"readQueueNums":2,"topicSysFlag":0,"writeQueueNums":2}]}"#;

    /// Starts a name server that responds to each request with the next code, and then ends.
    async fn name_server(codes: &'static [i32]) -> String {
        let listener = Listener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("bound").to_string();
        mq_process::spawn(async move {
            for code in codes {
                let (socket, _) = listener.accept().await.expect("a connection");
                let mut stream = FramedStream::new(socket, FrameTimeouts::FROM_CLIENTS);
                let request = stream.reader.next().await.expect("a request");
                let response = Command { code: *code, ..request.response(0) }.with_body(ROUTE);
                stream.writer.write(&response).await.expect("written");
            }
        });
        address
    }

    #[tokio::test]
    async fn topic_is_unknown_only_when_a_name_server_reports_it() {
        for (codes, expected) in [
            (&[response::SUCCESS][..], Ok(Some(2))),
            (&[response::TOPIC_NOT_EXIST], Ok(None)),
            (&[response::SYSTEM_ERROR], Err(NameServersUnreachable)),
            (&[], Err(NameServersUnreachable)),
        ] {
            let routes = RouteCache::new(&[name_server(codes).await], Connector::default());
            let found = routes.queues("T").await.map(|queues| queues.map(|queues| queues.len()));
            assert_eq!(found, expected, "{codes:?}");
            assert_eq!(routes.is_unreachable.load(Ordering::Relaxed), expected.is_err(), "{codes:?}");
        }
    }

    #[tokio::test]
    async fn only_one_request_probes_when_name_servers_are_unreachable() {
        let routes =
            RouteCache::new(&[name_server(&[response::SUCCESS, response::SUCCESS]).await], Connector::default());
        routes.is_unreachable.store(true, Ordering::Relaxed);
        let probe = routes.probe.try_acquire();
        assert_eq!(routes.queues("T").await, Err(NameServersUnreachable));
        drop(probe);
        assert!(routes.queues("T").await.is_ok());
        let _probe = routes.probe.try_acquire();
        assert!(routes.queues("U").await.is_ok(), "they are back");
    }
}
