package checkback;

import java.util.concurrent.Semaphore;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;

/**
 * A push consumer that reads a topic from its start, and pauses so that a test can take the master away:
 * {@code java -cp java-clients.jar checkback.BacklogReader NAME_SERVERS TOPIC GROUP MESSAGES_BEFORE_PAUSE}. It prints
 * {@code read BODY} for each message. A byte on its input ends the pause, and the end of its input ends the program.
 */
final class BacklogReader {
    private static final int ROUTE_INTERVAL_MILLIS = 1000;
    /** The client fetches about this many messages of a queue ahead, so most of the topic is still unread at the pause. */
    private static final int PREFETCHED_MESSAGES = 32;

    private BacklogReader() {
    }

    public static void main(String[] args) throws Exception {
        var permits = new Semaphore(Integer.parseInt(args[3]));
        var consumer = new DefaultMQPushConsumer(args[2]);
        consumer.setNamesrvAddr(args[0]);
        consumer.setPollNameServerInterval(ROUTE_INTERVAL_MILLIS);
        consumer.setHeartbeatBrokerInterval(ROUTE_INTERVAL_MILLIS);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.setPullThresholdForQueue(PREFETCHED_MESSAGES);
        // One thread prints the messages in the order in which the broker has returned them.
        consumer.setConsumeThreadMin(1);
        consumer.setConsumeThreadMax(1);
        consumer.subscribe(args[1], "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            permits.acquireUninterruptibly(messages.size());
            messages.forEach(message -> System.out.println("read " + Fixture.body(message)));
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        System.in.read();
        permits.release(Integer.MAX_VALUE / 2);
        System.in.readAllBytes();
        System.exit(0);
    }
}
