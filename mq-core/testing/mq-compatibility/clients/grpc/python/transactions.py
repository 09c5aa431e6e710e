"""Scenarios of transactions."""

from rocketmq import TransactionChecker, TransactionResolution

from fixture import assert_equal, eventually


class Checker(TransactionChecker):
    """Commits the body "checked" when it is asked for the second time. It knows nothing else."""

    def __init__(self):
        self.checks = 0

    def check(self, message):
        self.checks += 1
        if self.checks > 1 and message.body == b"checked":
            return TransactionResolution.COMMIT
        return TransactionResolution.TRANSACTION_RESOLUTION_UNSPECIFIED


def send_half(on, producer, body):
    transaction = producer.begin_transaction()
    producer.send(on.message(body), transaction)
    return transaction


def assert_only(on, body):
    on.ask(f"settled {on.name}")
    assert_equal(on.ask(f"read {on.name} 1"), body)


def verdicts(on):
    producer = on.producer(Checker())
    send_half(on, producer, "committed").commit()
    send_half(on, producer, "rolled-back").rollback()
    assert_only(on, "committed")


def check(on):
    checker = Checker()
    send_half(on, on.producer(checker), "checked")
    assert_only(on, "checked")
    assert checker.checks >= 2, f"the checker was asked {checker.checks} times"


def restart(on):
    on.address = on.ask("broker")
    transaction = send_half(on, on.producer(Checker()), "survivor")
    on.ask("restart kill")
    # Calls fail until the client has connected again.
    eventually(transaction.commit)
    assert_only(on, "survivor")


SCENARIOS = {
    "transaction-verdicts": verdicts,
    "transaction-check": check,
    "transaction-restart": restart,
}
