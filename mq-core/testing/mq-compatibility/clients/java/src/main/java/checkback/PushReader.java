package checkback;

import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;

/**
 * A push consumer that runs until it is killed: {@code java -cp java-clients.jar checkback.PushReader NAME_SERVERS TOPIC GROUP}.
 * It prints {@code read BODY RETRIES} for each message.
 */
final class PushReader {
    /** It replaces the client's intervals of 30 s, so that the client soon finds a new master. */
    private static final int INTERVAL_MILLIS = 1000;

    private PushReader() {
    }

    public static void main(String[] args) throws Exception {
        var consumer = new DefaultMQPushConsumer(args[2]);
        consumer.setNamesrvAddr(args[0]);
        consumer.setPollNameServerInterval(INTERVAL_MILLIS);
        consumer.setHeartbeatBrokerInterval(INTERVAL_MILLIS);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(args[1], "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            messages.forEach(message -> System.out.println("read " + Fixture.body(message) + " " + message.getReconsumeTimes()));
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();
        System.out.println("ready");
    }
}
