"""The settings for connections to a broker."""

import os
from dataclasses import dataclass, field

import rocketmq

from ._errors import CheckbackError

# The official client reports a refused connection or wrong credentials only in this file.
CLIENT_LOG = "~/logs/rocketmq_python/rocketmq_client.log"

_client_pid: int | None = None


@dataclass(frozen=True)
class Broker:
    """A broker's gRPC address (`host:port`), with a user's credentials.

    With `tls`, the client trusts the public roots, or the file that GRPC_DEFAULT_SSL_ROOTS_FILE_PATH names.
    """

    address: str
    access_key: str = ""
    secret_key: str = field(default="", repr=False)
    tls: bool = False
    request_timeout_s: int = 3


def client_configuration(broker: Broker) -> rocketmq.ClientConfiguration:
    require_same_process()
    credentials = rocketmq.Credentials(broker.access_key, broker.secret_key)
    try:
        return rocketmq.ClientConfiguration(broker.address, credentials, request_timeout=broker.request_timeout_s)
    except Exception as error:
        raise ValueError(f"invalid broker address {broker.address!r}: expected host:port") from error


def require_same_process() -> None:
    """All official clients of a process share one IO thread. A fork loses it, and requests would wait forever."""
    global _client_pid
    _client_pid = _client_pid or os.getpid()
    if _client_pid != os.getpid():
        raise CheckbackError("the gRPC client does not survive a fork: create publishers and consumers after the fork")
