//! The cases of the table that take several steps: the features that the libraries of all languages have.
//!
//! Consumed bodies are numbers, because the Rust SDK reads them as JSON. The property `test` tells a driver's handler what to do.

use std::time::Duration;

use mq_client::Message;
use mq_protocol::body::SubscriptionGroupConfig;
use mq_test_support::{eventually, matching};
use mq_testkit::process::mq_binary;
use mq_testkit::service::{PYTHON_DJANGO_REQUESTS, RUST, ServiceProcess, Variant};
use tokio::process::Command;

use super::crash_table::{BOTH, Outcome, Outcomes};
use super::deployment::{CONSUMER_GROUP, Deployment, GROUP, TOPIC};

const TRACE_ID: &str = "5ca1ab1e0000000000000000000000a7";
const SPAN_ID: &str = "00000000000000b3";
/// A message delay that is too long to be confused with the timers' imprecision or a verdict's latency.
const DELAY: Duration = Duration::from_secs(2);
/// Differs from every library's default, so the test fails if a library ignores the option.
const CONCURRENCY: usize = 6;
/// This many failures take several deliveries, which is more than the group's limit allows.
const FAILURES: usize = 5;

pub(super) struct FeatureRound<'a> {
    deployment: &'a Deployment,
    service: &'a mut ServiceProcess,
    expected: Outcomes,
}

impl<'a> FeatureRound<'a> {
    pub(super) fn new(deployment: &'a Deployment, service: &'a mut ServiceProcess) -> Self {
        Self { deployment, service, expected: Outcomes::new() }
    }

    /// Runs all cases on an empty topic, and returns the rows and messages that they must leave.
    pub(super) async fn run(mut self, variant: Variant) -> Outcomes {
        Box::pin(self.failed_message_holds_back_its_successors()).await;
        Box::pin(self.concurrency_limits_the_handlers()).await;
        Box::pin(self.handler_continues_the_trace()).await;
        self.complete("close-consumer", "closed").await;
        Box::pin(self.message_carries_the_current_trace()).await;
        Box::pin(self.delay_counts_from_the_commit()).await;
        Box::pin(self.key_is_published_in_commit_order()).await;
        self.delay_with_order_is_rejected(variant).await;
        if variant != RUST {
            Box::pin(self.topic_on_half_messages_takes_no_order_key()).await;
        }
        self.expected
    }

    async fn failed_message_holds_back_its_successors(&mut self) {
        // An ordered consumer ignores the group's limit.
        let group = SubscriptionGroupConfig { group_name: "ordered".into(), retry_max_times: 0, ..Default::default() };
        self.deployment.admin.put_group(&group).await.unwrap();
        for (body, action) in [("101", "fail"), ("102", "trace"), ("103", "trace")] {
            self.send(body, action).await;
        }
        self.complete("consume ordered=true", "ordered").await;
        assert_eq!(self.service.responses("101", FAILURES).await, ["failed"; FAILURES]);
        assert!(self.deployment.database.effects().await.is_empty(), "a successor has overtaken the failed message");
        let mut command = Command::new(mq_binary().unwrap());
        command.args(["admin", "group", "stuck", "ordered"]).env("NAMESRV_ADDR", &self.deployment.name_server);
        let stuck = command.output().await.unwrap();
        assert!(stuck.status.success() && String::from_utf8_lossy(&stuck.stdout).contains(TOPIC), "{stuck:?}");

        self.service.send("allow", "101");
        self.wait_for_effect("103").await;
        assert_eq!(self.deployment.database.effects().await, ["101", "102", "103"]);
        self.complete("close-consumer", "closed").await;
    }

    /// This case leaves the consumer running.
    async fn concurrency_limits_the_handlers(&mut self) {
        let bodies: Vec<String> = (200..=200 + CONCURRENCY).map(|number| number.to_string()).collect();
        for body in &bodies {
            self.send(body, "stop").await;
        }
        self.complete(&format!("consume concurrency={CONCURRENCY}"), CONSUMER_GROUP).await;
        eventually("all handlers have stopped", async || {
            matching(self.started(&bodies), |all| all.len() >= CONCURRENCY)
        })
        .await;
        // Publish a message to let time pass. A handler beyond the limit would have started by its arrival.
        self.commit("commit", "299").await;
        self.deployment.wait_for_message(TOPIC, "299").await;
        let started = self.started(&bodies);
        assert_eq!(started.len(), CONCURRENCY, "these handlers run at once: {started:?}");

        for body in started.iter().chain(bodies.iter().filter(|body| !started.contains(body))) {
            assert_eq!(self.service.responses(body, 1).await, ["stopped"]);
            self.service.send("resume", body);
            self.wait_for_effect(body).await;
        }
    }

    async fn handler_continues_the_trace(&mut self) {
        self.send("301", "trace").await;
        // The ordered consumer has handled the first one.
        for body in ["102", "301"] {
            assert_eq!(self.service.responses(body, 1).await, [format!("trace {TRACE_ID}")], "{body}");
        }
    }

    async fn message_carries_the_current_trace(&mut self) {
        self.commit(&format!("publish trace={}", trace_parent()), "traced").await;
        self.commit("publish", "untraced").await;
        for (key, is_traced) in [("traced", true), ("untraced", false)] {
            let message = self.deployment.wait_for_message(TOPIC, key).await;
            let parent = message.property("traceparent").unwrap_or_default();
            assert_eq!(parent.contains(TRACE_ID), is_traced, "{key} has the traceparent {parent:?}");
        }
    }

    async fn delay_counts_from_the_commit(&mut self) {
        let command = format!("publish delay={} end=stop", DELAY.as_millis());
        assert_eq!(self.service.run(&command, "delayed").await, "stopped");
        // Hold the commit back. If the delay wrongly counted from the publish, the message would appear at the commit.
        tokio::time::sleep(DELAY).await;
        let resumed = mq_client::now();
        self.commit("resume", "delayed").await;
        let published = self.deployment.wait_for_message(TOPIC, "delayed").await.store_timestamp;
        assert!(published.minus(DELAY) >= resumed, "committed after {resumed:?}, and published at {published:?}");
    }

    async fn key_is_published_in_commit_order(&mut self) {
        const PUBLISH: &str = "publish order=chain";
        for key in ["chain-1", "chain-2"] {
            let response = self.service.run(&format!("{PUBLISH} end=rollback"), &format!("before-{key}")).await;
            assert!(response.starts_with("error"), "{response}");
            self.commit(PUBLISH, key).await;
        }

        assert_eq!(self.service.run(&format!("{PUBLISH} end=stop"), "chain-3").await, "stopped");
        self.service.send(PUBLISH, "chain-4");
        // Publish a message to let time pass. A writer that ignores the key's lock would have committed by its arrival.
        self.commit("commit", "unordered").await;
        self.deployment.wait_for_message(TOPIC, "unordered").await;
        assert_eq!(self.service.responses_so_far("chain-4").first(), None);
        self.commit("resume", "chain-3").await;
        assert_eq!(self.service.responses("chain-4", 1).await, ["done"]);
        self.expected.insert("chain-4".into(), BOTH);

        self.deployment.wait_for_message(TOPIC, "chain-4").await;
        assert_eq!(self.deployment.ordered_bodies(TOPIC, "chain").await, ["chain-1", "chain-2", "chain-3", "chain-4"]);
    }

    async fn delay_with_order_is_rejected(&mut self, variant: Variant) {
        let response = self.service.run("publish delay=1 order=chain", "both-options").await;
        // Django turns a view's exception into a status code.
        let names_cause = response.contains("delay") || variant == PYTHON_DJANGO_REQUESTS;
        assert!(response.starts_with("error") && names_cause, "{response}");
    }

    /// On MySQL each library's own statement has to look at this table.
    async fn topic_on_half_messages_takes_no_order_key(&mut self) {
        let database = &self.deployment.database;
        database.execute(&format!("INSERT INTO checkback_direct_topic VALUES ('{GROUP}', '{TOPIC}')")).await;
        let response = self.service.run("publish order=chain", "both-ways").await;
        assert!(response.starts_with("error"), "{response}");
    }

    async fn complete(&mut self, command: &str, key: &str) {
        assert_eq!(self.service.run(command, key).await, "done", "{command} for {key}");
    }

    async fn commit(&mut self, command: &str, key: &str) {
        self.complete(command, key).await;
        self.expected.insert(key.to_owned(), BOTH);
    }

    /// Sends a message for the handler. All have the same queue and trace.
    async fn send(&mut self, body: &str, action: &str) {
        let message = Message::new(TOPIC, body.to_owned()).property("test", action);
        self.deployment.send(message.property("traceparent", trace_parent())).await;
        self.expected.insert(body.to_owned(), Outcome { rows: 0, messages: 1 });
    }

    fn started(&mut self, bodies: &[String]) -> Vec<String> {
        bodies.iter().filter(|body| !self.service.responses_so_far(body).is_empty()).cloned().collect()
    }

    async fn wait_for_effect(&self, body: &str) {
        let exists = async || self.deployment.database.effects().await.iter().any(|effect| effect == body);
        eventually(format!("{body} has its effect"), exists).await;
    }
}

fn trace_parent() -> String {
    format!("00-{TRACE_ID}-{SPAN_ID}-01")
}
