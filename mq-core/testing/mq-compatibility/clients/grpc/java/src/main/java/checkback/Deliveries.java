package checkback;

import static checkback.Checks.until;

import java.util.Collection;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.MessageListener;
import org.apache.rocketmq.client.apis.message.MessageView;

/** A listener that records what it gets. It fails on {@link #POISON}, and accepts every other message. */
class Deliveries implements MessageListener {
    static final String POISON = "poison";

    /** A FIFO consumer counts its attempts in the message itself, so the number is copied. */
    private record Delivery(String body, int attempt) {
    }

    private final List<Delivery> all = new CopyOnWriteArrayList<>();

    @Override
    public ConsumeResult consume(MessageView message) {
        String body = Fixture.body(message);
        all.add(new Delivery(body, message.getDeliveryAttempt()));
        return body.equals(POISON) ? ConsumeResult.FAILURE : ConsumeResult.SUCCESS;
    }

    List<String> bodies() {
        return all.stream().map(Delivery::body).toList();
    }

    List<String> bodiesStartingWith(String prefix) {
        return bodies().stream().filter(body -> body.startsWith(prefix)).toList();
    }

    List<Integer> attempts() {
        return all.stream().map(Delivery::attempt).toList();
    }

    /** Waits for so many deliveries, and returns the bodies of all. */
    List<String> await(int count) throws Exception {
        until(count + " messages have come", () -> all.size() >= count);
        return bodies();
    }

    void awaitAll(Collection<String> expected) throws Exception {
        until("all of " + expected + " have come", () -> bodies().containsAll(expected));
    }
}
