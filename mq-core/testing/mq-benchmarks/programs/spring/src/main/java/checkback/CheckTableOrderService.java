package checkback;

import java.util.List;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;
import org.springframework.beans.factory.InitializingBean;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.context.annotation.Profile;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Service;
import org.springframework.transaction.support.TransactionTemplate;

/** The reference: publishes with the official transactional producer, and answers checks from a table of its own. */
@Service
@Profile("check-table")
class CheckTableOrderService implements OrderService, TransactionListener, InitializingBean {
    private final JdbcTemplate jdbc;
    private final TransactionTemplate transactions;
    private final TransactionMQProducer producer;

    CheckTableOrderService(
            JdbcTemplate jdbc,
            TransactionTemplate transactions,
            @Value("${bench.name-server}") String nameServer,
            @Value("${bench.group}") String group) {
        this.jdbc = jdbc;
        this.transactions = transactions;
        // Without its topics, a producer that has not sent yet knows no broker and gets no checks.
        producer = new TransactionMQProducer(group, List.of(TOPIC));
        producer.setNamesrvAddr(nameServer);
    }

    @Override
    public void afterPropertiesSet() throws MQClientException {
        producer.setTransactionListener(this);
        producer.start();
    }

    @Override
    public void pay(Order order) throws MQClientException {
        var result = producer.sendMessageInTransaction(new Message(TOPIC, order.body()), order);
        if (result.getLocalTransactionState() != LocalTransactionState.COMMIT_MESSAGE) {
            throw new IllegalStateException("not committed: " + result);
        }
    }

    @Override
    public LocalTransactionState executeLocalTransaction(Message message, Object order) {
        transactions.executeWithoutResult(status -> {
            ((Order) order).insert(jdbc);
            jdbc.update("INSERT INTO check_table (transaction_id) VALUES (?)", message.getTransactionId());
        });
        return LocalTransactionState.COMMIT_MESSAGE;
    }

    @Override
    public LocalTransactionState checkLocalTransaction(MessageExt message) {
        var rows = jdbc.queryForList("SELECT 1 FROM check_table WHERE transaction_id = ?", message.getTransactionId());
        return rows.isEmpty() ? LocalTransactionState.UNKNOW : LocalTransactionState.COMMIT_MESSAGE;
    }
}
