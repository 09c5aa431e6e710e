package checkback;

import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.remoting.RPCHook;
import org.apache.rocketmq.remoting.protocol.RemotingCommand;

/**
 * A push consumer that starts at the end of a queue for which the broker has no offset:
 * {@code java -cp java-clients.jar checkback.OffsetQueryReader NAME_SERVERS TOPIC GROUP}. It prints {@code queried} for each
 * response to an offset query, and {@code read BODY} for each message. The end of its input ends the program.
 */
final class OffsetQueryReader {
    /** 4.9 and 5 have this constant in different packages. */
    static final int QUERY_CONSUMER_OFFSET = 14;

    private OffsetQueryReader() {
    }

    public static void main(String[] args) throws Exception {
        System.setProperty("rocketmq.client.rebalance.waitInterval", "1000");
        var hook = new RPCHook() {
            @Override
            public void doBeforeRequest(String address, RemotingCommand request) {
            }

            @Override
            public void doAfterResponse(String address, RemotingCommand request, RemotingCommand response) {
                if (request.getCode() == QUERY_CONSUMER_OFFSET) {
                    request.makeCustomHeaderToNet();
                    if (args[1].equals(request.getExtFields().get("topic"))) {
                        System.out.println("queried");
                    }
                }
            }
        };
        var consumer = new DefaultMQPushConsumer(args[2], hook, new AllocateMessageQueueAveragely());
        consumer.setNamesrvAddr(args[0]);
        consumer.subscribe(args[1], "*");
        consumer.registerMessageListener(Fixture.listener(message -> System.out.println("read " + Fixture.body(message))));
        consumer.start();
        System.in.readAllBytes();
        System.exit(0);
    }
}
