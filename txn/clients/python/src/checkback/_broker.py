"""The settings for connections to a broker."""

import ipaddress
import os
import re
import ssl
from dataclasses import dataclass, field


def _credential(variable: str) -> str:
    """Omits the byte order mark and the line break that a variable has if it holds a whole file."""
    return os.environ.get(variable, "").strip("\ufeff\r\n")


def _default_tls() -> ssl.SSLContext | None:
    path = os.environ.get("MQ_CA_FILE")
    switch = os.environ.get("MQ_TLS") or "false"
    if switch not in ("true", "false"):
        raise ValueError(f"MQ_TLS must be true or false, not {switch!r}")
    if not path and switch == "false":
        return None
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    if not path:
        context.load_default_certs()
        return context
    try:
        context.load_verify_locations(path)
    except OSError as error:
        raise ValueError(f"cannot read PEM certificates from {path} (MQ_CA_FILE): {error}") from error
    return context


@dataclass(frozen=True)
class Broker:
    """Brokers' gRPC addresses (`host:port`, separated by `;`), with a user's credentials.

    The defaults come from CHECKBACK_BROKER, MQ_ACCESS_KEY, MQ_SECRET_KEY, MQ_CA_FILE and MQ_TLS. `tls` is switched to
    HTTP/2, so do not share it with an HTTP client. Raises ValueError for settings that are invalid or insecure.
    """

    address: str = field(default_factory=lambda: os.environ.get("CHECKBACK_BROKER") or "127.0.0.1:8081")
    access_key: str = field(default_factory=lambda: _credential("MQ_ACCESS_KEY"))
    secret_key: str = field(default_factory=lambda: _credential("MQ_SECRET_KEY"), repr=False)
    tls: ssl.SSLContext | None = field(default_factory=_default_tls)
    request_timeout_s: float = 3

    def __post_init__(self) -> None:
        addresses = parse_addresses(self.address)
        if self.request_timeout_s <= 0:
            raise ValueError("request_timeout_s must be positive")
        if bool(self.access_key) != bool(self.secret_key):
            raise ValueError("set both access_key (MQ_ACCESS_KEY) and secret_key (MQ_SECRET_KEY), or neither")
        if self.tls is not None:
            # A context cannot check host names without verifying the certificate.
            if not isinstance(self.tls, ssl.SSLContext) or not self.tls.check_hostname:
                raise ValueError("tls must verify the broker: pass ssl.create_default_context(cafile=...)")
            self.tls.set_alpn_protocols(["h2"])
        elif self.access_key and not all(_is_loopback(host) for host, _ in addresses):
            raise ValueError(f"credentials for {self.address} need TLS: set tls, MQ_CA_FILE or MQ_TLS=true")


def parse_addresses(text: str) -> list[tuple[str, int]]:
    addresses = []
    for address in text.split(";"):
        parts = re.fullmatch(r"([\w.-]+|\[[\w:.%]+\]):(\d+)", address.strip())
        if not parts or not 0 < int(parts[2]) < 65536:
            raise ValueError(f"invalid broker address {address!r}: set address or CHECKBACK_BROKER to host:port")
        addresses.append((parts[1].strip("[]"), int(parts[2])))
    return addresses


def _is_loopback(host: str) -> bool:
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
