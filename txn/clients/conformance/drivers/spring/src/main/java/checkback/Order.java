package checkback;

import jakarta.persistence.Entity;
import jakarta.persistence.Id;
import jakarta.persistence.Table;

/** The business row of a case. */
@Entity
@Table(name = "orders")
public class Order {
    @Id
    private String orderKey;

    protected Order() {}

    Order(String orderKey) {
        this.orderKey = orderKey;
    }
}
