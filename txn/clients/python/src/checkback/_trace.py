"""Carries the W3C trace context in a message's properties, if OpenTelemetry is installed."""

from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager

try:
    from opentelemetry import context
    from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

    _IS_INSTALLED = True
except ImportError:
    _IS_INSTALLED = False


def with_current_context(properties: Mapping[str, str]) -> dict[str, str]:
    result = dict(properties)
    if _IS_INSTALLED and "traceparent" not in result:
        TraceContextTextMapPropagator().inject(result)
    return result


@contextmanager
def use_context(properties: Mapping[str, str]) -> Iterator[None]:
    with ExitStack() as stack:
        if _IS_INSTALLED and "traceparent" in properties:
            stack.callback(context.detach, context.attach(TraceContextTextMapPropagator().extract(properties)))
        yield
