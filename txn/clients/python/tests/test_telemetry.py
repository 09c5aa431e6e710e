"""The spans and metrics that OpenTelemetry's SDK gets."""

from unittest.mock import patch

from fake_broker import ConsumerTestCase
from opentelemetry import trace
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import SimpleSpanProcessor
from opentelemetry.sdk.trace.export.in_memory_span_exporter import InMemorySpanExporter

from checkback import BatchHandler, Consumer, Inbox, PermanentError, Publisher, RetryAfter
from checkback.testing import published

ERRORS = {"f": ValueError("the partner is down"), "l": RetryAfter(5), "p": PermanentError("invalid")}


def attributes_of(operation):
    return {
        "messaging.system": "rocketmq",
        "messaging.operation.name": operation,
        "messaging.operation.type": operation,
        "messaging.destination.name": "PAID",
    }


PROCESS = attributes_of("process") | {"messaging.consumer.group.name": "points"}


def origin(number):
    return {"traceparent": f"00-{number:032x}-{number:016x}-01"}


class TelemetryTestCase(ConsumerTestCase):
    def setUp(self):
        super().setUp()
        self.engine = self.create_engine()
        self.current_spans = []

    def use_provider(self, getter, provider):
        # A process can set its global providers only once.
        patcher = patch(getter, return_value=provider)
        patcher.start()
        self.addCleanup(patcher.stop)
        self.addCleanup(provider.shutdown)

    def handle(self, _, messages):
        self.current_spans.append(trace.get_current_span().get_span_context())
        if error := ERRORS.get(messages[0].id[0]):
            raise error

    def consume(self, names, size=1, **inbox_options):
        inbox = Inbox(self.engine.begin, "points", **inbox_options)
        with Consumer(inbox, {"PAID": BatchHandler(self.handle, size)}, **self.options):
            self.broker.reports_of(names)


class SpanTest(TelemetryTestCase):
    def setUp(self):
        super().setUp()
        exporter = InMemorySpanExporter()
        provider = TracerProvider()
        provider.add_span_processor(SimpleSpanProcessor(exporter))
        self.use_provider("opentelemetry.trace.get_tracer_provider", provider)
        self.spans = exporter.get_finished_spans

    def publish(self, **options):
        with self.engine.connect() as connection:
            Publisher().publish(connection, "PAID", "{}", **options)
            return published(connection)[0]

    def only_span(self, names, properties=None, size=1):
        self.broker.send(names, properties)
        self.consume(names, size)
        (span,) = self.spans()
        return span

    def test_publish_has_a_producer_span(self):
        self.publish()
        (span,) = self.spans()
        self.assertEqual((span.name, span.kind), ("create PAID", trace.SpanKind.PRODUCER))
        self.assertEqual(dict(span.attributes), attributes_of("create"))

    def test_message_carries_the_span_of_its_publish(self):
        parent = self.publish().properties["traceparent"]
        self.assertIn(f"-{self.spans()[0].context.span_id:016x}-", parent)

    def test_span_of_a_failed_publish_has_the_error(self):
        self.assertRaises(ValueError, self.publish, keys="two words")
        self.assertRegex(self.spans()[0].status.description, "^ValueError: the key")

    def test_handler_runs_in_a_consumer_span(self):
        span = self.only_span("a1")
        self.assertEqual((span.name, span.kind), ("process PAID", trace.SpanKind.CONSUMER))
        self.assertEqual(dict(span.attributes), PROCESS | {"messaging.message.id": "a1"})
        self.assertEqual(self.current_spans, [span.context])

    def test_span_of_a_batch_continues_the_first_trace_and_links_to_all(self):
        self.broker.send("a1", origin(1))
        self.broker.send("b1")
        span = self.only_span("c1", origin(3), size=3)
        self.assertEqual((span.parent.span_id, [link.context.span_id for link in span.links]), (1, [1, 3]))

    def test_span_of_a_batch_counts_its_messages(self):
        self.assertEqual(self.only_span("a1 b1", size=2).attributes, PROCESS | {"messaging.batch.message_count": 2})

    def test_span_of_a_failed_handler_has_the_error(self):
        span = self.only_span("f1")
        self.assertEqual(
            (span.status.status_code, span.status.description, span.attributes["error.type"]),
            (trace.StatusCode.ERROR, "ValueError: the partner is down", "_OTHER"),
        )


class NoProviderTest(TelemetryTestCase):
    def test_handler_runs_in_the_trace_of_its_message(self):
        self.broker.send("a1", origin(7))
        self.consume("a1")
        self.assertEqual([span.trace_id for span in self.current_spans], [7])


class MetricTest(TelemetryTestCase):
    def setUp(self):
        super().setUp()
        self.reader = InMemoryMetricReader()
        self.use_provider("opentelemetry.metrics.get_meter_provider", MeterProvider([self.reader]))

    def points(self, name, unit):
        metrics = self.reader.get_metrics_data().resource_metrics[0].scope_metrics[0].metrics
        (metric,) = (metric for metric in metrics if (metric.name, metric.unit) == (name, unit))
        return metric.data.data_points

    def test_deliveries_are_counted_by_outcome_without_those_that_never_started(self):
        names = "a1 b1 a2 f1 f2 l1 p1"
        self.broker.send(names)
        self.consume(names, key=lambda message: message.id[0])
        counts = {"handled": 2, "duplicate": 1, "failed": 1, "later": 1, "permanent": 1}
        self.assertCountEqual(
            [(dict(it.attributes), it.value) for it in self.points("messaging.client.consumed.messages", "{message}")],
            [(PROCESS | {"checkback.outcome": outcome}, count) for outcome, count in counts.items()],
        )

    def test_durations_of_failed_calls_are_recorded_apart(self):
        self.broker.send("a1 b1 f1")
        self.consume("a1 b1 f1")
        self.assertCountEqual(
            [(dict(point.attributes), point.count) for point in self.points("messaging.process.duration", "s")],
            [(PROCESS, 2), (PROCESS | {"error.type": "_OTHER"}, 1)],
        )
