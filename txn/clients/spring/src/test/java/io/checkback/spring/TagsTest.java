package io.checkback.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.ArrayList;
import java.util.List;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyContext;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.test.annotation.DirtiesContext;

/** Consumers of one group with different tags. The application's listener has the group receipts and all tags of PAID. */
@SpringBootTest(classes = ActuatorTest.Application.class, properties = "checkback.name-server=127.0.0.1:1")
@ImportAutoConfiguration(CheckbackAutoConfiguration.class)
@DirtiesContext
class TagsTest {
    @Autowired
    private RocketMqClients clients;

    @Test
    void retryWithAnotherTagFailsWithoutTheListener() throws MQClientException {
        var handled = new ArrayList<String>();
        var consumer = clients.consumer("refunds", ConsumerOptions.DEFAULT, message -> handled.add(message.getTags()));
        consumer.subscribe("ORDERS", "cancelled || refunded");
        var listener = (MessageListenerConcurrently) consumer.getMessageListener();
        var context = new ConsumeConcurrentlyContext(new MessageQueue("%RETRY%refunds", "broker-a", 0));
        assertEquals(ConsumeConcurrentlyStatus.RECONSUME_LATER, listener.consumeMessage(tagged("paid"), context));
        assertEquals(ConsumeConcurrentlyStatus.CONSUME_SUCCESS, listener.consumeMessage(tagged("refunded"), context));
        assertEquals(List.of("refunded"), handled);
    }

    @Test
    void secondConsumerWithOtherTagsDoesNotStart() throws MQClientException {
        var second = clients.consumer("receipts", ConsumerOptions.DEFAULT, message -> {});
        second.subscribe("PAID", "gift");
        var failure = assertThrows(IllegalStateException.class, second::start);
        assertTrue(failure.getMessage().contains("a different filter for PAID"), failure.getMessage());
    }

    private static List<MessageExt> tagged(String tag) {
        var message = new MessageExt();
        message.setTopic("ORDERS");
        message.setTags(tag);
        return List.of(message);
    }
}
