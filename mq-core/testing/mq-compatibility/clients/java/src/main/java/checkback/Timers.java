package checkback;

import static checkback.Fixture.bodies;
import static checkback.Fixture.eventually;
import static checkback.Fixture.eventuallySame;
import static checkback.Fixture.holds;
import static checkback.Fixture.isOk;
import static checkback.Fixture.message;
import static checkback.Fixture.same;
import static checkback.Fixture.stays;

import java.util.List;
import java.util.Map;
import java.util.function.Consumer;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.remoting.protocol.ResponseCode;

/** Messages with a delivery time, which can be recalled until then. */
final class Timers {
    private Timers() {
    }

    static void register(Map<String, Scenario> all) {
        all.put("timer-delay", fixture -> timer(fixture, message -> message.setDelayTimeMs(3000)));
        all.put("timer-deliver-at",
            fixture -> timer(fixture, message -> message.setDeliverTimeMs(System.currentTimeMillis() + 3000)));
        all.put("timer-recall", Timers::recall);
    }

    private static void timer(Fixture fixture, Consumer<Message> delay) throws Exception {
        var producer = fixture.producer();
        isOk(producer.send(message(fixture.topic(), "tag", "now")));
        var seen = fixture.reads(fixture.topic(), "*");
        eventuallySame("messages", List.of("now"), () -> bodies(seen));
        var late = message(fixture.topic(), "tag", "later");
        long sent = System.currentTimeMillis();
        delay.accept(late);
        isOk(producer.send(late));
        eventuallySame("messages", List.of("later", "now"), () -> bodies(seen));
        long waited = System.currentTimeMillis() - sent;
        holds(waited >= 2900, "delivered at its time, not after " + waited + " ms");
    }

    private static void recall(Fixture fixture) throws Exception {
        var producer = fixture.producer();
        isOk(producer.send(message(fixture.topic(), "tag", "now")));
        var seen = fixture.reads(fixture.topic(), "*");
        eventuallySame("messages", List.of("now"), () -> bodies(seen));
        for (long delay = 6_000; delay <= 96_000; delay *= 2) {
            var body = "regretted " + delay;
            if (isRecalledInTime(fixture, producer, body, delay)) {
                var kept = message(fixture.topic(), "tag", "kept");
                kept.setDelayTimeMs(delay);
                isOk(producer.send(kept));
                eventually("a message that is due after the recalled one", () -> bodies(seen).contains("kept"));
                stays("the recalled message is delivered", false, () -> bodies(seen).contains(body), 2000);
                return;
            }
        }
        throw new AssertionError("no recall was answered before the time of its message");
    }

    /** Sends a message and recalls it. Returns false if the machine stalled until the message was nearly due. */
    private static boolean isRecalledInTime(Fixture fixture, DefaultMQProducer producer, String body, long delay) throws Exception {
        // The broker rounds the time down to a second.
        long tooLate = System.currentTimeMillis() + delay - 2000;
        var regretted = message(fixture.topic(), "tag", body);
        regretted.setDelayTimeMs(delay);
        var sent = producer.send(regretted);
        isOk(sent);
        try {
            same("recalled", sent.getMsgId(), producer.recallMessage(fixture.topic(), sent.getRecallHandle()));
        } catch (MQBrokerException refused) {
            if (refused.getResponseCode() != ResponseCode.ILLEGAL_OPERATION || System.currentTimeMillis() < tooLate) {
                throw refused;
            }
        }
        return System.currentTimeMillis() < tooLate;
    }
}
