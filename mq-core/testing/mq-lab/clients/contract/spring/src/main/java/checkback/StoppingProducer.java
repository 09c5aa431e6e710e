package checkback;

import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.remoting.exception.RemotingException;

/** The official producer, with a stop before and after its send. */
class StoppingProducer extends DefaultMQProducer {
    @Override
    public SendResult send(Message message)
            throws MQClientException, RemotingException, MQBrokerException, InterruptedException {
        Run.stopIf("stop-after-marker");
        var result = super.send(message);
        Run.stopIf("stop-after-half");
        return result;
    }
}
