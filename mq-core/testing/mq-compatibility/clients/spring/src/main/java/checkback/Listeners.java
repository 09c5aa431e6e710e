package checkback;

import java.util.Collection;
import java.util.concurrent.ConcurrentLinkedQueue;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.spring.annotation.RocketMQMessageListener;
import org.apache.rocketmq.spring.annotation.RocketMQTransactionListener;
import org.apache.rocketmq.spring.core.RocketMQListener;
import org.apache.rocketmq.spring.core.RocketMQLocalTransactionListener;
import org.apache.rocketmq.spring.core.RocketMQLocalTransactionState;
import org.springframework.messaging.Message;
import org.springframework.stereotype.Component;

/** The service's consumers. They start before their topics exist. */
final class Listeners {
    /** The starter overrides the client's system property with its own default, so the producer and each listener name it. */
    static final String TLS = "${tls.enable:false}";

    private Listeners() {
    }

    @Component
    @RocketMQMessageListener(topic = "spring_orders_${run}", consumerGroup = "spring_orders_${run}", tlsEnable = TLS)
    static class Orders implements RocketMQListener<Order> {
        final Collection<Order> seen = new ConcurrentLinkedQueue<>();

        @Override
        public void onMessage(Order order) {
            seen.add(order);
        }
    }

    @Component
    @RocketMQMessageListener(topic = "spring_paid_${run}", consumerGroup = "spring_paid_${run}", selectorExpression = "card || cash",
        tlsEnable = TLS)
    static class Paid implements RocketMQListener<String> {
        final Collection<String> seen = new ConcurrentLinkedQueue<>();

        @Override
        public void onMessage(String payment) {
            seen.add(payment);
        }
    }

    /** Fails twice. */
    @Component
    @RocketMQMessageListener(topic = "spring_retried_${run}", consumerGroup = "spring_retried_${run}", tlsEnable = TLS)
    static class Retried implements RocketMQListener<MessageExt> {
        final Collection<Integer> attempts = new ConcurrentLinkedQueue<>();

        @Override
        public void onMessage(MessageExt message) {
            attempts.add(message.getReconsumeTimes());
            if (message.getReconsumeTimes() < 2) {
                throw new IllegalStateException("not yet");
            }
        }
    }

    /** Answers with the message's headers. */
    @RocketMQTransactionListener
    static class Bank implements RocketMQLocalTransactionListener {
        static final String LOCAL = "answer-local";
        static final String CHECKED = "answer-checked";

        @Override
        public RocketMQLocalTransactionState executeLocalTransaction(Message message, Object argument) {
            return answer(message, LOCAL);
        }

        @Override
        public RocketMQLocalTransactionState checkLocalTransaction(Message message) {
            return answer(message, CHECKED);
        }

        private static RocketMQLocalTransactionState answer(Message<?> message, String header) {
            return RocketMQLocalTransactionState.valueOf((String) message.getHeaders().get(header));
        }
    }
}
