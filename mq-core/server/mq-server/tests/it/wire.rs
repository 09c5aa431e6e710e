//! The requests that tests send to a running `mq`.

use std::net::SocketAddr;

use mq_protocol::body::{self, ConsumerData, HeartbeatData, Subscription};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{
    GetRouteInfo, OffsetResponse, PullMessage, QueryConsumerOffset, SendMessage, SendMessageResponse,
    UpdateConsumerOffset,
};
use mq_protocol::ids::QueueId;
use mq_protocol::record;
use mq_test_support::{BlockingFrameClient, TIMEOUT, equal, eventually_blocking};

pub(crate) struct WireClient(BlockingFrameClient);

impl WireClient {
    pub(crate) fn connect(address: SocketAddr) -> Self {
        Self(BlockingFrameClient::connect(address).expect("it listens"))
    }

    pub(crate) fn post(&mut self, request: Command) {
        self.0.write(request);
        self.0.flush().expect("sent");
    }

    pub(crate) fn call(&mut self, request: Command) -> Command {
        self.0.call(request, TIMEOUT).expect("a response in time")
    }

    fn succeed(&mut self, request: Command) -> Command {
        let reply = self.call(request);
        assert_eq!(reply.code, response::SUCCESS, "{:?}", reply.remark);
        reply
    }

    pub(crate) fn send(&mut self, topic: &str, text: &'static str) -> SendMessageResponse {
        let header = SendMessage { queue_id: 0, ..SendMessage::new("producers".into(), topic.into()) };
        let mut command = Command::request(request::SEND_MESSAGE_V2).with_body(text.as_bytes());
        header.encode_v2(&mut command.ext);
        self.succeed(command).header().expect("where it is stored")
    }

    pub(crate) fn texts(&mut self, topic: &str) -> Vec<String> {
        let header = PullMessage::new(mq_protocol::topic::TOOLS_GROUP.into(), topic.into(), QueueId(0), 0);
        let reply = self.succeed(Command::request_with(request::PULL_MESSAGE, &header));
        let messages = record::decode_all(&reply.body).expect("messages");
        messages.iter().map(|stored| String::from_utf8_lossy(&stored.message.body).into_owned()).collect()
    }

    pub(crate) fn subscribe(&mut self, group: &str, topic: &str) {
        let data = HeartbeatData {
            client_id: "test".into(),
            consumer_data_set: vec![ConsumerData {
                group_name: group.into(),
                subscription_data_set: vec![Subscription::tags(topic, "*", 1)],
                ..ConsumerData::default()
            }],
            ..HeartbeatData::default()
        };
        self.succeed(Command::request(request::HEART_BEAT).with_body(body::to_json(&data)));
    }

    pub(crate) fn commit(&mut self, group: &str, topic: &str, commit_offset: i64) {
        let header = UpdateConsumerOffset {
            consumer_group: group.into(),
            topic: topic.into(),
            queue_id: QueueId(0),
            commit_offset,
            bname: None,
        };
        self.succeed(Command::request_with(request::UPDATE_CONSUMER_OFFSET, &header));
    }

    pub(crate) fn committed(&mut self, group: &str, topic: &str) -> u64 {
        let header = QueryConsumerOffset {
            consumer_group: group.into(),
            topic: topic.into(),
            queue_id: QueueId(0),
            set_zero_if_not_found: Some(false),
            bname: None,
        };
        let reply = self.succeed(Command::request_with(request::QUERY_CONSUMER_OFFSET, &header));
        reply.header::<OffsetResponse>().expect("an offset").offset.0
    }

    /// The code of the topic's route.
    pub(crate) fn route(&mut self, topic: &str) -> i32 {
        let header = GetRouteInfo { topic: topic.into(), accept_standard_json_only: None };
        self.call(Command::request_with(request::GET_ROUTEINFO_BY_TOPIC, &header)).code
    }

    /// Polls until the route lookup returns `code`.
    pub(crate) fn wait_for_route_code(&mut self, topic: &str, code: i32) {
        eventually_blocking(format!("the route of {topic}"), || equal(self.route(topic), code));
    }
}
