"""Spans and metrics for OpenTelemetry's global providers, if it is installed, and the trace context of messages.

They follow its conventions for messaging: https://opentelemetry.io/docs/specs/semconv/messaging/.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import lru_cache
from typing import TYPE_CHECKING, Any

from ._errors import describe

if TYPE_CHECKING:
    from ._message import Message

try:
    from opentelemetry import context, metrics, trace
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    _PROPAGATOR = TraceContextTextMapPropagator()
    _IS_INSTALLED = True
except ImportError:
    _IS_INSTALLED = False

_INSTRUMENTATION_NAME = "checkback"
# The conventions' value for errors that have no classes.
_OTHER_ERROR = {"error.type": "_OTHER"}
_DURATION_BOUNDARIES_S = (0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10)
_NOTHING = nullcontext()


def with_current_context(properties: Mapping[str, str]) -> dict[str, str]:
    result = dict(properties)
    if _IS_INSTALLED and "traceparent" not in result:
        _PROPAGATOR.inject(result)
    return result


def use_context(properties: Mapping[str, str]) -> AbstractContextManager[None]:
    """Continues the trace of a message."""
    return _attached(_PROPAGATOR.extract(properties)) if _IS_INSTALLED and "traceparent" in properties else _NOTHING


def publishing(topic: str) -> AbstractContextManager[None]:
    """The span whose context a message carries. Its operation is "create", because the relay sends."""
    if not (tracer := _tracer()):
        return _NOTHING
    return _span(tracer, f"create {topic}", kind=trace.SpanKind.PRODUCER, attributes=_attributes("create", topic))


class ConsumerTelemetry:
    """The spans and metrics of one group and topic."""

    def __init__(self, group: str, topic: str) -> None:
        self._span_name = f"process {topic}"
        self._attributes = {**_attributes("process", topic), "messaging.consumer.group.name": group}
        if _IS_INSTALLED:
            meter = metrics.get_meter_provider().get_meter(_INSTRUMENTATION_NAME)
            self._consumed = meter.create_counter(
                "messaging.client.consumed.messages", "{message}", "Deliveries, by their outcome."
            )
            self._duration = _create_duration_histogram(meter)

    def processing(self, messages: Sequence["Message"]) -> AbstractContextManager[None]:
        """The span of one call of a handler with its transaction. It continues the trace of the first message."""
        tracer = _tracer()
        return self._span(tracer, messages) if tracer else use_context(messages[0].properties)

    def record_duration(self, duration_s: float, *, has_failed: bool) -> None:
        if _IS_INSTALLED:
            self._duration.record(duration_s, {**self._attributes, **_OTHER_ERROR} if has_failed else self._attributes)

    def count_deliveries(self, outcome: str, count: int = 1) -> None:
        if _IS_INSTALLED:
            self._consumed.add(count, {**self._attributes, "checkback.outcome": outcome})

    @contextmanager
    def _span(self, tracer: "trace.Tracer", messages: Sequence["Message"]) -> Iterator[None]:
        origins = (trace.get_current_span(_PROPAGATOR.extract(it.properties)).get_span_context() for it in messages)
        links = [trace.Link(origin) for origin in origins if origin.is_valid]
        attributes: dict[str, str | int] = dict(self._attributes)
        if len(messages) > 1:
            attributes["messaging.batch.message_count"] = len(messages)
        else:
            attributes["messaging.message.id"] = messages[0].id
        span = _span(tracer, self._span_name, kind=trace.SpanKind.CONSUMER, attributes=attributes, links=links)
        with use_context(messages[0].properties), span:
            yield


def _attributes(operation: str, topic: str) -> dict[str, str]:
    return {
        "messaging.system": "rocketmq",
        "messaging.operation.name": operation,
        "messaging.operation.type": operation,
        "messaging.destination.name": topic,
    }


def _tracer() -> "trace.Tracer | None":
    """Returns None until a provider is set up. Even a span that records nothing takes time."""
    return _tracer_of(trace.get_tracer_provider()) if _IS_INSTALLED else None


@lru_cache(maxsize=1)
def _tracer_of(provider: "trace.TracerProvider") -> "trace.Tracer | None":
    is_idle = isinstance(provider, trace.ProxyTracerProvider | trace.NoOpTracerProvider)
    return None if is_idle else provider.get_tracer(_INSTRUMENTATION_NAME)


def _create_duration_histogram(meter: "metrics.Meter") -> "metrics.Histogram":
    names = ("messaging.process.duration", "s", "Duration of a handler with its transaction.")
    try:
        return meter.create_histogram(*names, explicit_bucket_boundaries_advisory=_DURATION_BOUNDARIES_S)
    except TypeError:  # OpenTelemetry before 1.30 has no such advice.
        return meter.create_histogram(*names)


@contextmanager
def _attached(current: "context.Context") -> Iterator[None]:
    token = context.attach(current)
    try:
        yield
    finally:
        context.detach(token)


@contextmanager
def _span(tracer: "trace.Tracer", name: str, **options: Any) -> Iterator[None]:
    with tracer.start_as_current_span(name, record_exception=False, set_status_on_exception=False, **options) as span:
        try:
            yield
        except BaseException as error:
            span.set_attributes(_OTHER_ERROR)
            span.set_status(trace.Status(trace.StatusCode.ERROR, describe(error).decode(errors="replace")))
            raise
