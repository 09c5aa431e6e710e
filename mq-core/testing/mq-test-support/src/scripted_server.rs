//! A server with scripted responses, for failures that real servers rarely have.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::Arc;

use mq_net::{AcceptLoop, ConnectionLimitPolicy, FrameTimeouts, FramedStream, Listener, Stream};
use mq_protocol::body::{BrokerData, QueueData, TopicRoute};
use mq_protocol::codes::request;
use mq_protocol::command::Command;
use parking_lot::Mutex;

const ACCEPT_LOOP: AcceptLoop =
    AcceptLoop { name: "scripted", max_connections: 1024, overflow: ConnectionLimitPolicy::Wait };

type ResponseFn = dyn Fn(&Command) -> Option<Command> + Send + Sync;

/// Sends the script's response to each request (`None`: never), and records the request codes.
#[derive(Clone)]
pub struct ScriptedServer {
    pub address: String,
    codes: Arc<Mutex<Vec<i32>>>,
}

impl ScriptedServer {
    pub async fn start(script: impl Fn(&Command) -> Option<Command> + Send + Sync + 'static) -> Self {
        let listener = Listener::from(crate::listen_on_free_port().await);
        let address = listener.local_addr().expect("bound").to_string();
        let codes = Arc::<Mutex<Vec<i32>>>::default();
        let log = codes.clone();
        let script: Arc<ResponseFn> = Arc::new(script);
        tokio::spawn(ACCEPT_LOOP.run(listener, pending(), move |stream, _| serve(stream, script.clone(), log.clone())));
        Self { address, codes }
    }

    /// Starts a broker that accepts heartbeats and responds to sends with `send`.
    pub async fn broker(send: impl Fn(&Command) -> Option<Command> + Send + Sync + 'static) -> Self {
        Self::start(move |command| match command.code {
            request::SEND_MESSAGE_V2 => send(command),
            _ => Some(command.response(0)),
        })
        .await
    }

    /// Starts a name server that knows every topic on these brokers, with one queue on each.
    pub async fn name_server(brokers: &[(&str, &ScriptedServer)]) -> Self {
        Self::ordered_name_server(brokers, None).await
    }

    /// Starts a name server like [`ScriptedServer::name_server`]. With `order`, every topic has this static order.
    pub async fn ordered_name_server(brokers: &[(&str, &ScriptedServer)], order: Option<&str>) -> Self {
        let mut route = TopicRoute { order_topic_conf: order.map(Into::into), ..TopicRoute::default() };
        for (name, broker) in brokers {
            route.broker_datas.push(BrokerData {
                broker_addrs: BTreeMap::from([(0, broker.address.clone())]),
                broker_name: (*name).into(),
                ..BrokerData::default()
            });
            let broker_name = (*name).into();
            route.queue_datas.push(QueueData {
                broker_name,
                perm: 6,
                read_queue_nums: 1,
                write_queue_nums: 1,
                topic_sys_flag: 0,
            });
        }
        Self::start(move |command| Some(command.response(0).with_body(route.to_json(command.version)))).await
    }

    /// Returns how many requests with this code have arrived.
    pub fn request_count(&self, code: i32) -> usize {
        self.codes.lock().iter().filter(|other| **other == code).count()
    }
}

async fn serve(stream: Stream, script: Arc<ResponseFn>, codes: Arc<Mutex<Vec<i32>>>) {
    let FramedStream { mut reader, mut writer } = FramedStream::new(stream, FrameTimeouts::FROM_SERVERS);
    while let Ok(command) = reader.next().await {
        codes.lock().push(command.code);
        if let Some(response) = script(&command)
            && writer.write(&response).await.is_err()
        {
            return;
        }
    }
}
