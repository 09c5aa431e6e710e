//! Handles requests from brokers, which come from the brokers themselves or from operators' tools. Each request goes to
//! the producer or consumer of its group.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Weak};

use mq_protocol::ByteString;
use mq_protocol::body::{self, MessageQueue, OutboxRowChange, RelayRequest};
use mq_protocol::codes::{request, response};
use mq_protocol::command::Command;
use mq_protocol::header::{
    ConsumeMessageDirectly, ConsumerRunningInfo, ConsumerStatus, NotifyConsumerIdsChanged, ResetOffset,
};
use mq_protocol::record::StoredMessage;

use super::{Client, ClientInner, RegisteredConsumer};
use crate::message::ReceivedMessage;
use crate::remoting::{Connection, InboundHandler};

impl ClientInner {
    fn respond(&self, connection: &Connection, command: &Command) {
        let reply = match command.code {
            request::GET_CONSUMER_RUNNING_INFO => self.running_info(connection, command),
            request::GET_CONSUMER_STATUS_FROM_CLIENT => self.positions(command),
            request::CONSUME_MESSAGE_DIRECTLY => self.consume_directly(connection, command).map(|()| None),
            request::QUERY_RELAY => self.query_relay(connection, command).map(|()| None),
            request::CHANGE_OUTBOX_ROW => self.change_outbox_row(connection, command).map(|()| None),
            request::CHECK_TRANSACTION_STATE
            | request::NOTIFY_CONSUMER_IDS_CHANGED
            | request::RESET_CONSUMER_CLIENT_OFFSET => Ok(Some(command.response(0))),
            code => {
                let reason = format!("this client does not serve {}", request::name(code).unwrap_or("this request"));
                Ok(Some(command.error(response::REQUEST_CODE_NOT_SUPPORTED, reason)))
            }
        };
        match reply {
            Ok(None) => {}
            Ok(Some(reply)) => connection.reply(&reply),
            Err(reason) => connection.reply(&command.error(response::SYSTEM_ERROR, reason)),
        }
    }

    fn member(&self, group: &str) -> Result<Arc<dyn RegisteredConsumer>, String> {
        let member = self.consumers.lock().get(group).and_then(Weak::upgrade);
        member.ok_or_else(|| format!("group {group} is not consumed here"))
    }

    /// Responds with the running info. If that includes an inbox lookup, a task responds, because the lookup may take
    /// long.
    fn running_info(&self, connection: &Connection, command: &Command) -> Result<Option<Command>, String> {
        let header: ConsumerRunningInfo = command.header().map_err(|error| error.to_string())?;
        let member = self.member(&header.consumer_group)?;
        let response = command.response(0);
        let (Some(id), Some(inbox), Some(me)) = (header.inbox_of, member.inbox(), self.me.upgrade()) else {
            return Ok(Some(response.with_body(member.running_info(None))));
        };
        let connection = connection.clone();
        mq_process::spawn(async move {
            let inbox_result = inbox.query(Client(me), connection.address(), &id).await;
            connection.reply(&response.with_body(member.running_info(Some(&inbox_result))));
        });
        Ok(None)
    }

    fn positions(&self, command: &Command) -> Result<Option<Command>, String> {
        let header: ConsumerStatus = command.header().map_err(|error| error.to_string())?;
        let positions = self.member(&header.group)?.positions(&header.topic);
        Ok(Some(command.response(0).with_body(body::to_json_with_object_keys(&positions))))
    }

    /// Has a consumer handle a message. A task responds, because the handler may take long.
    fn consume_directly(&self, connection: &Connection, command: &Command) -> Result<(), String> {
        let header: ConsumeMessageDirectly = command.header().map_err(|error| error.to_string())?;
        let stored = StoredMessage::decode(&command.body).map_err(|error| error.to_string())?;
        let queue = MessageQueue {
            topic: stored.message.topic.to_string(),
            broker_name: header.broker_name.unwrap_or_default().to_string(),
            queue_id: stored.message.queue_id.0,
        };
        let repeats = header.repeats.unwrap_or(false);
        let message = ReceivedMessage { repeats, ..ReceivedMessage::new(stored, &Arc::new(queue)) };
        let result = self.member(&header.consumer_group)?.consume_directly(message);
        let connection = connection.clone();
        let response = command.response(0);
        mq_process::spawn(async move { connection.reply(&response.with_body(body::to_json(&result.await))) });
        Ok(())
    }

    /// A task responds, because the relay reads its databases.
    fn query_relay(&self, connection: &Connection, command: &Command) -> Result<(), String> {
        let RelayRequest { group, query, .. } =
            body::from_json("relay query", &command.body).map_err(|error| error.to_string())?;
        let relay = self.producers.lock().get(group.as_str()).and_then(|producer| producer.relay.clone());
        let relay = relay.ok_or_else(|| format!("group {group} has no relay here"))?;
        let connection = connection.clone();
        let command = command.clone();
        mq_process::spawn(async move {
            connection.reply(&match relay.respond(query).await {
                Ok(report) => command.response(0).with_body(body::to_json(&report)),
                Err(reason) => command.error(response::SYSTEM_BUSY, reason),
            });
        });
        Ok(())
    }

    /// A task responds, because the relay writes to its database.
    fn change_outbox_row(&self, connection: &Connection, command: &Command) -> Result<(), String> {
        let change: OutboxRowChange =
            body::from_json("row change", &command.body).map_err(|error| error.to_string())?;
        let relay = self.producers.lock().get(change.group.as_str()).and_then(|producer| producer.relay.clone());
        let relay = relay.ok_or_else(|| format!("group {} has no relay here", change.group))?;
        let connection = connection.clone();
        let command = command.clone();
        mq_process::spawn(async move {
            connection.reply(&match relay.change_row(change).await {
                Ok(()) => command.response(0),
                Err(reason) => command.error(response::SYSTEM_ERROR, reason),
            });
        });
        Ok(())
    }

    fn reset(&self, command: &Command) -> Result<(), String> {
        let header: ResetOffset = command.header().map_err(|error| error.to_string())?;
        let offsets = body::from_json("table of offsets", &command.body).map_err(|error| error.to_string())?;
        self.member(&header.group)?.reset(offsets);
        Ok(())
    }
}

impl InboundHandler for ClientInner {
    fn request(&self, connection: &Connection, command: Command) {
        match command.code {
            request::CHECK_TRANSACTION_STATE => {
                if let Some(me) = self.me.upgrade() {
                    crate::producer::on_check(&me, connection, &command);
                }
            }
            request::RESET_CONSUMER_CLIENT_OFFSET => {
                if let Err(reason) = self.reset(&command) {
                    tracing::warn!(reason, "a broker's reset of offsets was rejected");
                }
            }
            request::NOTIFY_CONSUMER_IDS_CHANGED => {
                if let Ok(header) = command.header::<NotifyConsumerIdsChanged>() {
                    let member = self.consumers.lock().get(&header.consumer_group).and_then(Weak::upgrade);
                    member.inspect(|member| member.members_changed());
                }
            }
            _ => {}
        }
        if !command.is_oneway() {
            self.respond(connection, &command);
        }
    }

    fn on_connect(&self, connection: Connection) -> Pin<Box<dyn Future<Output = ()> + Send + '_>> {
        Box::pin(async move {
            self.heartbeat(&connection).await;
            if !connection.is_closed() && self.unreachable.lock().remove(connection.address()) {
                tracing::info!(address = %connection.address(), "the broker is reachable again");
            }
        })
    }

    fn closed(&self, address: &ByteString) {
        if self.closed.is_cancelled() {
            return;
        }
        tracing::debug!(%address, "connection lost");
        self.request_master_refresh();
        if let Some(me) = self.me.upgrade() {
            let address = address.clone();
            self.supervisor.spawn("the reconnect task", async move { me.reconnect(address).await });
        }
    }
}
