package checkback;

import static org.apache.rocketmq.spring.core.RocketMQLocalTransactionState.COMMIT;
import static org.apache.rocketmq.spring.core.RocketMQLocalTransactionState.ROLLBACK;
import static org.apache.rocketmq.spring.core.RocketMQLocalTransactionState.UNKNOWN;

import checkback.Main.Scenario;
import java.util.Collection;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.function.Supplier;
import java.util.stream.IntStream;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.spring.core.RocketMQLocalTransactionState;
import org.apache.rocketmq.spring.core.RocketMQTemplate;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.messaging.support.MessageBuilder;
import org.springframework.stereotype.Component;

/** A service's uses of {@link RocketMQTemplate}. Each scenario finds its messages by the ids of their orders. */
@Component
class Scenarios {
    /** The time limit of a failing test. */
    private static final int WAIT_SECONDS = 120;

    private final RocketMQTemplate template;
    private final Listeners.Orders orders;
    private final Listeners.Paid paid;
    private final Listeners.Retried retried;
    private final String run;

    Scenarios(RocketMQTemplate template, Listeners.Orders orders, Listeners.Paid paid, Listeners.Retried retried,
            @Value("${run}") String run) {
        this.template = template;
        this.orders = orders;
        this.paid = paid;
        this.retried = retried;
        this.run = run;
    }

    Map<String, Scenario> all() {
        Map<String, Scenario> all = new LinkedHashMap<>();
        all.put("send-sync", this::sync);
        all.put("send-async", this::async);
        all.put("send-delayed", this::delayed);
        all.put("consume-tags", this::tags);
        all.put("consume-retry", this::retry);
        all.put("transaction-commit", () -> transaction("commit", true, COMMIT, ROLLBACK));
        all.put("transaction-rollback", () -> transaction("rollback", false, ROLLBACK, COMMIT));
        all.put("transaction-check-commit", () -> transaction("check-commit", true, UNKNOWN, COMMIT));
        all.put("transaction-check-rollback", () -> transaction("check-rollback", false, UNKNOWN, ROLLBACK));
        return all;
    }

    private void sync() throws Exception {
        List<Order> sent = some("sync");
        for (Order order : sent) {
            isOk(template.syncSend(topic("orders"), order));
        }
        eventually("orders", sent, () -> seen("sync"));
    }

    private void async() throws Exception {
        List<Order> sent = some("async");
        for (Order order : sent) {
            var answer = new CompletableFuture<SendResult>();
            template.asyncSend(topic("orders"), order, new SendCallback() {
                @Override
                public void onSuccess(SendResult result) {
                    answer.complete(result);
                }

                @Override
                public void onException(Throwable failure) {
                    answer.completeExceptionally(failure);
                }
            });
            isOk(answer.get());
        }
        eventually("orders", sent, () -> seen("async"));
    }

    private void delayed() throws Exception {
        var order = new Order("delayed-0", 0);
        long sent = System.nanoTime();
        isOk(template.syncSend(topic("orders"), MessageBuilder.withPayload(order).build(), 20_000, 2));
        eventually("orders", List.of(order), () -> seen("delayed"));
        long waited = (System.nanoTime() - sent) / 1_000_000;
        same("a delay of 2 s, not " + waited + " ms", true, waited >= 1900);
    }

    private void tags() throws Exception {
        for (String tag : List.of("card", "voucher", "cash")) {
            isOk(template.syncSend(topic("paid") + ":" + tag, "by " + tag));
        }
        eventually("payments", List.of("by card", "by cash"), () -> paid.seen.stream().sorted().toList());
    }

    private void retry() throws Exception {
        isOk(template.syncSend(topic("retried"), "poison"));
        eventually("attempts", List.of(0, 1, 2), () -> List.copyOf(retried.attempts));
    }

    private void transaction(String name, boolean visible, RocketMQLocalTransactionState local,
            RocketMQLocalTransactionState checked) throws Exception {
        var order = new Order(name + "-0", 0);
        var message = MessageBuilder.withPayload(order)
            .setHeader(Listeners.Bank.LOCAL, local.name())
            .setHeader(Listeners.Bank.CHECKED, checked.name())
            .build();
        isOk(template.sendMessageInTransaction(topic("orders"), message, null));
        if (visible) {
            eventually("orders", List.of(order), () -> seen(name));
        } else {
            // If the verdict were lost or misread, a check would have made it visible.
            Thread.sleep(4000);
            same("orders", List.of(), seen(name));
        }
    }

    private String topic(String name) {
        return "spring_" + name + "_" + run;
    }

    private static List<Order> some(String name) {
        return IntStream.range(0, 10).mapToObj(number -> new Order(name + "-" + number, 100 * number)).toList();
    }

    private List<Order> seen(String name) {
        Collection<Order> all = orders.seen;
        return all.stream().filter(order -> order.id().matches(name + "-\\d")).sorted((a, b) -> a.id().compareTo(b.id())).toList();
    }

    private static void isOk(SendResult result) {
        same("send status", SendStatus.SEND_OK, result.getSendStatus());
    }

    private static void same(String what, Object expected, Object actual) {
        if (!expected.equals(actual)) {
            throw new AssertionError(what + ": expected " + expected + ", got " + actual);
        }
    }

    private static void eventually(String what, Object expected, Supplier<?> actual) throws InterruptedException {
        long deadline = System.nanoTime() + WAIT_SECONDS * 1_000_000_000L;
        while (!expected.equals(actual.get()) && System.nanoTime() < deadline) {
            Thread.sleep(20);
        }
        same(what, expected, actual.get());
    }
}
