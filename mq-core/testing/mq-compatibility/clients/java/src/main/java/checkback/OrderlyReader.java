package checkback;

import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;

/**
 * An orderly consumer that runs until it is killed: {@code java -cp java-clients.jar checkback.OrderlyReader NAME_SERVERS TOPIC}.
 * It prints {@code read BROKER_NAME QUEUE_ID MESSAGE_ID BODY end} before it acknowledges a message.
 */
final class OrderlyReader {
    /** It replaces the client's intervals of up to 30 s, so that the client soon finds new queues and masters. */
    private static final int INTERVAL_MILLIS = 1000;

    private OrderlyReader() {
    }

    public static void main(String[] args) throws Exception {
        // The test continues while the client starts, which takes seconds.
        System.out.println("\nready");
        System.setProperty("rocketmq.client.rebalance.waitInterval", Integer.toString(INTERVAL_MILLIS));
        System.setProperty("rocketmq.client.rebalance.lockInterval", Integer.toString(INTERVAL_MILLIS));
        var consumer = new DefaultMQPushConsumer("orderly-reader", Fixture.USER, new AllocateMessageQueueAveragely());
        // With the same client id, a restarted process owns the queue locks of the killed one.
        consumer.setInstanceName("orderly-reader");
        consumer.setNamesrvAddr(args[0]);
        consumer.setPollNameServerInterval(INTERVAL_MILLIS);
        consumer.setHeartbeatBrokerInterval(INTERVAL_MILLIS);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(args[1], "*");
        consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
            String queue = context.getMessageQueue().getBrokerName() + " " + context.getMessageQueue().getQueueId();
            for (var message : messages) {
                // The first line break ends a line that a kill has cut off.
                System.out.print("\nread " + queue + " " + message.getMsgId() + " " + Fixture.body(message) + " end\n");
            }
            return ConsumeOrderlyStatus.SUCCESS;
        });
        consumer.start();
    }
}
