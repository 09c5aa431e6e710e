package checkback;

import static checkback.Fixture.bodies;
import static checkback.Fixture.body;
import static checkback.Fixture.eventually;
import static checkback.Fixture.eventuallySame;
import static checkback.Fixture.message;
import static checkback.Fixture.same;
import static checkback.Fixture.stays;

import java.nio.charset.StandardCharsets;
import java.util.Collection;
import java.util.List;
import java.util.Map;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionSendResult;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.sysflag.MessageSysFlag;

/** Half messages, their verdicts, and the broker's checks. */
final class Transactions {
    private static final LocalTransactionState COMMIT = LocalTransactionState.COMMIT_MESSAGE;
    private static final LocalTransactionState ROLLBACK = LocalTransactionState.ROLLBACK_MESSAGE;
    private static final LocalTransactionState UNKNOWN = LocalTransactionState.UNKNOW;

    private Transactions() {
    }

    static void register(Map<String, Scenario> all) {
        all.put("transaction-commit", fixture -> ends(fixture, true, COMMIT));
        all.put("transaction-rollback", fixture -> ends(fixture, false, ROLLBACK));
        all.put("transaction-check-commit", fixture -> ends(fixture, true, UNKNOWN, COMMIT));
        all.put("transaction-check-rollback", fixture -> ends(fixture, false, UNKNOWN, ROLLBACK));
        all.put("transaction-check-unknown-twice", fixture -> ends(fixture, true, UNKNOWN, UNKNOWN, UNKNOWN, COMMIT));
        all.put("transaction-check-new-topic", Transactions::checkOnNewTopic);
        all.put("transaction-reused-id", Transactions::reusedId);
    }

    /** Takes the local state from the argument. A checkback reads it from the body. */
    private static final class ByArgument implements TransactionListener {
        @Override
        public LocalTransactionState executeLocalTransaction(Message message, Object state) {
            return (LocalTransactionState) state;
        }

        @Override
        public LocalTransactionState checkLocalTransaction(MessageExt message) {
            return switch (body(message)) {
                case "committed-by-check" -> COMMIT;
                case "rolled-back-by-check" -> ROLLBACK;
                default -> UNKNOWN;
            };
        }
    }

    /** A half message creates its topic, and a checkback commits it. This needs one client only, so it is the shortest scenario. */
    private static void checkOnNewTopic(Fixture fixture) throws Exception {
        var producer = fixture.transactionProducer(new ByArgument());
        var sent = producer.sendMessageInTransaction(message(fixture.topic(), "tag", "committed-by-check"), UNKNOWN);
        same("status", SendStatus.SEND_OK, sent.getSendStatus());
        eventuallySame("messages in the queue", 1L, () -> {
            try {
                return producer.maxOffset(sent.getMessageQueue());
            } catch (MQClientException failure) {
                return failure;
            }
        });
    }

    /** The client keeps the id of a Message object, also of one that was consumed (apache/rocketmq #6919, #1648). */
    private static void reusedId(Fixture fixture) throws Exception {
        var producer = fixture.transactionProducer(new ByArgument());
        Fixture.isOk(fixture.producer().send(message(fixture.topic(), "tag", "before")));
        var seen = fixture.reads(fixture.topic(), "*");
        eventuallySame("the topic is read", List.of("before"), () -> bodies(seen));

        Message reused = message(fixture.topic(), "tag", "retried");
        String id = producer.sendMessageInTransaction(reused, ROLLBACK).getMsgId();
        same("reused id", id, producer.sendMessageInTransaction(reused, COMMIT).getMsgId());
        eventuallySame("a commit after a rollback", List.of("before", "retried"), () -> bodies(seen));

        reused.setBody("rolled-back-by-check".getBytes(StandardCharsets.UTF_8));
        producer.sendMessageInTransaction(reused, UNKNOWN);
        reused.setBody("committed-by-check".getBytes(StandardCharsets.UTF_8));
        producer.sendMessageInTransaction(reused, UNKNOWN);
        reused.setBody("twice".getBytes(StandardCharsets.UTF_8));
        producer.sendMessageInTransaction(reused, COMMIT);
        // In the client 5.3.3 a send can overtake the one-way commit before it. The broker would then see a retry of an open half message.
        eventuallySame("the first commit has arrived", true, () -> bodies(seen).contains("twice"));
        producer.sendMessageInTransaction(reused, COMMIT);

        MessageExt consumed = seen.stream().filter(m -> "retried".equals(body(m))).findFirst().orElseThrow();
        same("forwarded id", id, producer.sendMessageInTransaction(consumed, COMMIT).getMsgId());

        List<String> expected = List.of("before", "committed-by-check", "retried", "retried", "twice", "twice");
        eventuallySame("messages", expected, () -> bodies(seen));
        stays("messages", expected, () -> bodies(seen), 2500);
    }

    /** Gives scripted answers: the first for the local transaction, the others for checkbacks. */
    private static final class Script implements TransactionListener {
        private final List<LocalTransactionState> answers;
        final Collection<MessageExt> checks = new ConcurrentLinkedQueue<>();

        Script(LocalTransactionState... answers) {
            this.answers = List.of(answers);
        }

        @Override
        public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
            return answers.get(0);
        }

        @Override
        public synchronized LocalTransactionState checkLocalTransaction(MessageExt message) {
            checks.add(message);
            return answers.get(Math.min(checks.size(), answers.size() - 1));
        }
    }

    private static void ends(Fixture fixture, boolean visible, LocalTransactionState... answers) throws Exception {
        var script = new Script(answers);
        var producer = fixture.transactionProducer(script);
        var plain = fixture.producer();
        Fixture.isOk(plain.send(message(fixture.topic(), "tag", "before")));
        var seen = fixture.reads(fixture.topic(), "*");
        eventuallySame("the topic is read", List.of("before"), () -> bodies(seen));

        Message half = message(fixture.topic(), "tag", "in-transaction");
        half.putUserProperty("order", "42");
        TransactionSendResult result = producer.sendMessageInTransaction(half, null);
        same("status", SendStatus.SEND_OK, result.getSendStatus());
        same("local state", answers[0], result.getLocalTransactionState());

        int asked = answers.length - 1;
        // The broker checks again if the answer takes more than a second, as on a busy machine.
        eventually("checks", () -> script.checks.size() >= asked);
        for (MessageExt check : script.checks) {
            same("checked body", "in-transaction", body(check));
            same("checked topic", fixture.topic(), check.getTopic());
            same("checked transaction", result.getTransactionId(), check.getTransactionId());
            same("checked property", "42", check.getUserProperty("order"));
        }
        List<String> expected = visible ? List.of("before", "in-transaction") : List.of("before");
        eventuallySame("messages", expected, () -> bodies(seen));
        stays("messages", expected, () -> bodies(seen), 2500);
        stays("checks after the verdict", script.checks.size(), script.checks::size, 1500);
        if (visible) {
            MessageExt committed = seen.stream().filter(m -> "in-transaction".equals(body(m))).findFirst().orElseThrow();
            same("transaction id", result.getTransactionId(), committed.getTransactionId());
            same("message id", result.getMsgId(), committed.getMsgId());
            same("user property", "42", committed.getUserProperty("order"));
            same("transaction bits", MessageSysFlag.TRANSACTION_COMMIT_TYPE,
                MessageSysFlag.getTransactionValue(committed.getSysFlag()));
        }
    }
}
