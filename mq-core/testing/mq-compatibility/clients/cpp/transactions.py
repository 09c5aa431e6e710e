"""Half messages, as far as the client's binary supports them."""

from rocketmq.ffi import dll

from fixture import Absent

# The C functions that every wrapper of this client calls for a transaction.
CREATE = "CreateTransactionProducer"


def transaction(_):
    if not hasattr(dll, CREATE):
        raise Absent(f"librocketmq.so of this package exports no {CREATE}")
    raise AssertionError(f"librocketmq.so exports {CREATE} now: write the scenarios")


SCENARIOS = {"transaction": transaction}
