package checkback;

import static checkback.Checks.until;

import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import org.apache.rocketmq.client.apis.message.MessageView;
import org.apache.rocketmq.client.apis.producer.TransactionChecker;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;

/** A transaction checker that says "unknown" until the scenario lets it commit. */
class Checker implements TransactionChecker {
    private final BlockingQueue<MessageView> checks = new LinkedBlockingQueue<>();
    private volatile TransactionResolution resolution = TransactionResolution.UNKNOWN;

    @Override
    public TransactionResolution check(MessageView message) {
        TransactionResolution response = resolution;
        checks.add(message);
        return response;
    }

    MessageView awaitCheck() throws Exception {
        until("the broker checks", () -> !checks.isEmpty());
        return checks.remove();
    }

    void commitFromNowOn() {
        resolution = TransactionResolution.COMMIT;
    }
}
