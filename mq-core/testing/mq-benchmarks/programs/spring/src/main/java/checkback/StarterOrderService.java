package checkback;

import io.checkback.spring.Checkback;
import org.springframework.context.annotation.Profile;
import org.springframework.jdbc.core.JdbcTemplate;
import org.springframework.stereotype.Service;
import org.springframework.transaction.annotation.Transactional;

/** Publishes with our starter. */
@Service
@Profile("starter")
class StarterOrderService implements OrderService {
    private final JdbcTemplate jdbc;
    private final Checkback checkback;

    StarterOrderService(JdbcTemplate jdbc, Checkback checkback) {
        this.jdbc = jdbc;
        this.checkback = checkback;
    }

    @Override
    @Transactional
    public void pay(Order order) {
        order.insert(jdbc);
        checkback.publish(TOPIC, order.body());
    }
}
