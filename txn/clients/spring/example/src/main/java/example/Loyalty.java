package example;

import io.checkback.spring.Checkback;
import io.checkback.spring.InboxListener;
import io.checkback.spring.PublishOptions;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.jdbc.core.JdbcTemplate;

/** Gives loyalty points once for each order that was paid in the shop, and publishes a message about them. */
@SpringBootApplication
public class Loyalty {
    record OrderPaid(String orderId, String userId, long amountMinor) {}

    record PointsAdded(String orderId, String userId, long points) {}

    private final JdbcTemplate jdbc;
    private final Checkback checkback;

    Loyalty(JdbcTemplate jdbc, Checkback checkback) {
        this.jdbc = jdbc;
        this.checkback = checkback;
    }

    public static void main(String[] arguments) {
        SpringApplication.run(Loyalty.class, arguments);
        System.out.println("ready");
    }

    /** The inbox row, the points and the new message commit together. */
    @InboxListener(topic = "ORDER_EVENTS", tags = "PAID", group = "${loyalty.consumer-group}")
    void addPoints(OrderPaid paid) {
        var added = new PointsAdded(paid.orderId(), paid.userId(), paid.amountMinor() / 100);
        jdbc.update("INSERT INTO loyalty_points (order_id, user_id, points) VALUES (?, ?, ?)",
                added.orderId(), added.userId(), added.points());
        checkback.publish("LOYALTY_POINTS_ADDED", added, PublishOptions.key(added.orderId()));
    }
}
