package checkback;

import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageDecoder;
import org.apache.rocketmq.common.sysflag.MessageSysFlag;
import org.apache.rocketmq.remoting.exception.RemotingException;
import org.apache.rocketmq.remoting.protocol.header.EndTransactionRequestHeader;
import org.springframework.transaction.support.TransactionSynchronization;
import org.springframework.transaction.support.TransactionSynchronizationManager;

/**
 * The control, which must fail the crash table. It sends the verdict that {@code afterCompletion} reports, in the request
 * that TransactionMQProducer uses. The checker decides only the half messages that get no verdict.
 */
class ControlProducer extends StoppingProducer {
    @Override
    public SendResult send(Message message)
            throws MQClientException, RemotingException, MQBrokerException, InterruptedException {
        // With this property the broker would ask the checker at once, and the correct verdict could arrive first.
        var group = message.getProperties().remove("CHECKBACK_CHECKER_GROUP");
        if (message.getKeys().endsWith("lost-response")) {
            // A checker that watches this transaction could also see its commit before the wrong verdict arrives.
            message.getProperties().put("CHECK_IMMUNITY_TIME_IN_SECONDS", "3600");
        }
        var half = super.send(message);
        TransactionSynchronizationManager.registerSynchronization(new TransactionSynchronization() {
            @Override
            public void afterCompletion(int status) {
                if (status != STATUS_UNKNOWN) {
                    sendVerdict(group, half, status == STATUS_COMMITTED);
                }
            }
        });
        return half;
    }

    private void sendVerdict(String group, SendResult half, boolean commit) {
        try {
            var queue = half.getMessageQueue();
            var header = new EndTransactionRequestHeader();
            header.setProducerGroup(group);
            header.setTopic(queue.getTopic());
            header.setBrokerName(queue.getBrokerName());
            header.setMsgId(half.getMsgId());
            header.setTransactionId(half.getTransactionId());
            header.setTranStateTableOffset(half.getQueueOffset());
            header.setCommitLogOffset(MessageDecoder.decodeMessageId(half.getOffsetMsgId()).getOffset());
            header.setCommitOrRollback(
                    commit ? MessageSysFlag.TRANSACTION_COMMIT_TYPE : MessageSysFlag.TRANSACTION_ROLLBACK_TYPE);
            var client = defaultMQProducerImpl.getMqClientFactory();
            var broker = client.findBrokerAddressInPublish(queue.getBrokerName());
            client.getMQClientAPIImpl().endTransactionOneway(broker, header, null, getSendMsgTimeout());
        } catch (Exception cause) {
            throw new IllegalStateException("the verdict was not sent", cause);
        }
    }
}
