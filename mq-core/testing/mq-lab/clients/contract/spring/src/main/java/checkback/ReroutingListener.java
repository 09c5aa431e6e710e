package checkback;

import io.checkback.spring.InboxListener;
import io.checkback.spring.ShardRouter;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Profile;
import org.springframework.stereotype.Component;

/** A listener that sets its routing key after the transaction has begun. */
@Component
@Profile("rerouting")
public class ReroutingListener {
    @Autowired
    private ApplicationContext context;

    @InboxListener(topic = "${driver.topic}", group = "rerouting")
    public void on(String body) {
        var orders = Orders.of(context);
        try {
            context.getBean(ShardRouter.class).runOn("other", () -> {
                switch (body) {
                    case "entity" -> orders.insert(body);
                    case "prepared" -> orders.insertAtOnce(body);
                    case "plain" -> orders.jdbc.update("/* plain */ DELETE FROM orders");
                    default -> orders.jdbc.queryForList("SELECT 1");
                }
            });
            System.out.println(body + " accepted");
        } catch (RuntimeException failure) {
            System.out.println(body + " " + failure.getMessage());
        }
    }
}
