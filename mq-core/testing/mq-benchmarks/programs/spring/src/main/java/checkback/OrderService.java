package checkback;

/** Inserts an order and publishes its id. The active profile chooses how. */
interface OrderService {
    String TOPIC = "ORDER_PAID";

    void pay(Order order) throws Exception;
}
