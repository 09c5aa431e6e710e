package checkback;

import static checkback.Checks.retry;

import java.time.Duration;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.message.MessageView;

/**
 * A simple consumer that reads a topic, and pauses so that a test can take the master away:
 * {@code java -cp grpc-java.jar checkback.BacklogReader ENDPOINT TOPIC GROUP MESSAGES_BEFORE_PAUSE}. It prints {@code read BODY}
 * for each message. A byte on its input ends the pause. The test ends the program.
 */
final class BacklogReader {
    private static final int BATCH = 32;
    /** A message whose acknowledgement was lost with the master comes again after this time. */
    private static final Duration INVISIBLE_TIME = Duration.ofSeconds(20);

    private BacklogReader() {
    }

    public static void main(String[] args) throws Exception {
        var fixture = new Fixture(args[0], args[1]);
        SimpleConsumer consumer = retry(() -> fixture.simpleConsumer(args[2], new FilterExpression("*"), Duration.ofSeconds(2)));
        int untilPause = Integer.parseInt(args[3]);
        while (true) {
            for (MessageView message : retry(() -> consumer.receive(BATCH, INVISIBLE_TIME))) {
                System.out.println("read " + Fixture.body(message));
                if (--untilPause == 0) {
                    System.in.read();
                }
                try {
                    consumer.ack(message);
                } catch (ClientException | RuntimeException failure) {
                    System.err.println("not acknowledged: " + Checks.describe(failure));
                }
            }
        }
    }
}
