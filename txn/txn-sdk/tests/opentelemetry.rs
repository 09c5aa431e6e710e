//! The feature `opentelemetry`. This is a program of its own, because it sets the global subscriber.

use std::sync::Arc;

use mq_embedded::{Cluster, ClusterOptions};
use mq_test_support::eventually;
use opentelemetry::trace::{SpanKind, Status, TraceContextExt, TraceId, TracerProvider};
use opentelemetry_sdk::{
    error::OTelSdkResult,
    trace::{SdkTracerProvider, SpanData, SpanExporter},
};
use parking_lot::Mutex;
use sqlx::SqlitePool;
use tokio_util::sync::CancellationToken;
use tracing::{Instrument, level_filters::LevelFilter};
use tracing_opentelemetry::OpenTelemetrySpanExt;
use tracing_subscriber::{layer::SubscriberExt, util::SubscriberInitExt};
use txn_sdk::{Consumer, Inbox, Message, Msg, Transaction, TxnProducer};

#[derive(Clone, Debug, Default)]
struct ExportedSpans(Arc<Mutex<Vec<SpanData>>>);

impl SpanExporter for ExportedSpans {
    async fn export(&self, batch: Vec<SpanData>) -> OTelSdkResult {
        self.0.lock().extend(batch);
        Ok(())
    }
}

impl ExportedSpans {
    async fn find(&self, trace: TraceId, name: &str) -> SpanData {
        let is_wanted = |span: &&SpanData| span.span_context.trace_id() == trace && span.name == name;
        eventually(format!("the span {name}"), async || self.0.lock().iter().find(is_wanted).cloned()).await
    }
}

fn attribute(span: &SpanData, name: &str) -> Option<String> {
    span.attributes.iter().find(|attribute| attribute.key.as_str() == name).map(|found| found.value.to_string())
}

async fn pay(txn: &TxnProducer<SqlitePool>) -> anyhow::Result<()> {
    let mut tx = txn.begin().await?;
    tx.publish(Message::json("ORDER_PAID", &7))?;
    tx.commit().await?;
    Ok(())
}

async fn issue_packet(tx: &mut Transaction<SqlitePool>, paid: Msg<i64>) -> anyhow::Result<()> {
    tx.publish(Message::json("PACKET_ISSUED", &paid.body))?;
    Ok(())
}

async fn notify(_: &mut Transaction<SqlitePool>, _: Msg<i64>) -> anyhow::Result<()> {
    anyhow::bail!("no telephone number")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn trace_of_a_request_continues_through_messages_and_handlers() -> anyhow::Result<()> {
    let spans = ExportedSpans::default();
    let provider = SdkTracerProvider::builder().with_simple_exporter(spans.clone()).build();
    let traces = tracing_opentelemetry::layer().with_tracer(provider.tracer("orders"));
    tracing_subscriber::registry().with(traces).with(LevelFilter::INFO).init();

    let broker = Cluster::start(ClusterOptions::default()).await?;
    let directory = tempfile::tempdir()?;
    let db = SqlitePool::connect(&format!("sqlite://{}/shop.db?mode=rwc", directory.path().display())).await?;
    let producer = |group: &str| {
        let builder = TxnProducer::builder(broker.name_servers()).group(group).database(db.clone());
        builder.topics(["ORDER_PAID", "PACKET_ISSUED"])
    };
    let with_half_messages = producer("orders").send_timeout(mq_test_support::TIMEOUT).build().await?;
    let with_outbox = producer("orders-with-outbox").outbox().build().await?;
    let consumer = Consumer::builder(broker.name_servers())
        .group("red-packets")
        .inbox(Inbox::for_producer(&with_half_messages))
        .on("ORDER_PAID", issue_packet)
        .on("PACKET_ISSUED", notify);
    let stop = CancellationToken::new();
    let running = tokio::spawn(consumer.run_until(stop.clone().cancelled_owned()));

    for txn in [&with_half_messages, &with_outbox] {
        let request = tracing::info_span!("POST /orders/7/pay");
        let trace = request.context().span().span_context().trace_id();
        Box::pin(pay(txn)).instrument(request).await?;

        let created = spans.find(trace, "create ORDER_PAID").await;
        let processed = spans.find(trace, "process ORDER_PAID").await;
        assert_eq!(created.span_kind, SpanKind::Producer);
        assert_eq!(processed.span_kind, SpanKind::Consumer);
        assert_eq!(processed.parent_span_id, created.span_context.span_id());
        assert_eq!(processed.status, Status::Unset);
        for (name, value) in [
            ("messaging.system", "rocketmq"),
            ("messaging.operation.type", "process"),
            ("messaging.destination.name", "ORDER_PAID"),
            ("messaging.consumer.group.name", "red-packets"),
        ] {
            assert_eq!(attribute(&processed, name).as_deref(), Some(value), "{name}");
        }

        assert_eq!(spans.find(trace, "send PACKET_ISSUED").await.span_kind, SpanKind::Client);
        let failed = spans.find(trace, "process PACKET_ISSUED").await;
        assert_eq!(failed.status, Status::error("the handler failed: no telephone number"));
    }

    stop.cancel();
    running.await??;
    with_outbox.shutdown().await;
    with_half_messages.shutdown().await;
    Ok(())
}
