package checkback;

import static checkback.Checks.check;
import static checkback.Checks.equal;
import static checkback.Checks.isRefused;
import static checkback.Checks.retry;
import static checkback.Fixture.bodies;
import static checkback.Fixture.body;
import static checkback.Fixture.receive;

import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.TimeUnit;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.Transaction;

/** Verdicts and checks, also when the broker, the connection or the producer goes away in between. */
final class TransactionScenarios {
    private TransactionScenarios() {
    }

    static void register(Map<String, Scenario> all) {
        all.put("transaction-orphan", TransactionScenarios::orphan);
        all.put("transaction-restart", TransactionScenarios::restart);
        all.put("transaction-check-after-restart", TransactionScenarios::checkAfterRestart);
        all.put("transaction-check-after-cut", TransactionScenarios::checkAfterCut);
        all.put("transaction-verdicts", TransactionScenarios::verdicts);
        all.put("transaction-check", TransactionScenarios::checked);
        all.put("transaction-second-verdict", TransactionScenarios::secondVerdict);
    }

    private static Transaction begin(Fixture fixture, Producer producer, String body) throws Exception {
        Transaction transaction = producer.beginTransaction();
        producer.send(fixture.message(body).build(), transaction);
        return transaction;
    }

    private static void verdicts(Fixture fixture) throws Exception {
        fixture.createTopic(1, "TRANSACTION");
        Producer producer = fixture.producer();
        begin(fixture, producer, "cancelled").rollback();
        begin(fixture, producer, "paid").commit();
        fixture.hasCommittedOnly("paid");
        equal(bodies(receive(fixture.simpleConsumer(), 1)), List.of("paid"));
    }

    private static void checked(Fixture fixture) throws Exception {
        var checker = new Checker();
        begin(fixture, fixture.producer(checker), "paid");
        MessageView asked = checker.awaitCheck();
        equal(body(asked), "paid");
        Set<String> names = asked.getProperties().keySet();
        check(names.containsAll(List.of("TRANSACTION_CHECK_TIMES", "__transactionId__")), "the check has " + names);
        checker.commitFromNowOn();
        fixture.hasCommittedOnly("paid");
    }

    /** The checker commits first. The producer's own commit then repeats that verdict, and its rollback contradicts it. */
    private static void secondVerdict(Fixture fixture) throws Exception {
        var checker = new Checker();
        checker.commitFromNowOn();
        Transaction transaction = begin(fixture, fixture.producer(checker), "paid");
        fixture.read(1);
        transaction.commit();
        isRefused("40300", transaction::rollback);
        fixture.hasCommittedOnly("paid");
    }

    private static void restart(Fixture fixture) throws Exception {
        fixture.dial("broker", "transactionCheckMax=1000");
        Transaction transaction = begin(fixture, fixture.producer(), "paid");
        fixture.ask("restart", "kill");
        retry(() -> {
            transaction.commit();
            return true;
        });
        fixture.hasCommittedOnly("paid");
    }

    private static void checkAfterRestart(Fixture fixture) throws Exception {
        fixture.dial("broker", "transactionCheckMax=1000");
        checksGoOnAfter(fixture, "restart", "kill");
    }

    private static void checkAfterCut(Fixture fixture) throws Exception {
        fixture.dial("address", "forwarder");
        checksGoOnAfter(fixture, "forwarder", "cut");
    }

    private static void checksGoOnAfter(Fixture fixture, String... fault) throws Exception {
        var checker = new Checker();
        begin(fixture, fixture.producer(checker), "paid");
        fixture.ask(fault);
        checker.commitFromNowOn();
        fixture.hasCommittedOnly("paid");
    }

    /** The producer is away for more check intervals than a half message has checks. Its successor is still asked. */
    private static void orphan(Fixture fixture) throws Exception {
        int maxChecks = 8;
        fixture.dial("broker", "transactionCheckMax=" + maxChecks);
        Producer first = fixture.producer();
        begin(fixture, first, "paid");
        first.close();
        TimeUnit.SECONDS.sleep(maxChecks + 4);
        var checker = new Checker();
        checker.commitFromNowOn();
        fixture.producer(checker);
        fixture.hasCommittedOnly("paid");
    }
}
