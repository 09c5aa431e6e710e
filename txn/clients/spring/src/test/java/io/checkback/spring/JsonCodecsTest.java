package io.checkback.spring;

import static java.nio.charset.StandardCharsets.UTF_8;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import com.fasterxml.jackson.databind.ObjectMapper;
import com.fasterxml.jackson.databind.PropertyNamingStrategies;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.support.DefaultListableBeanFactory;
import tools.jackson.databind.json.JsonMapper;

/** Which mapper writes and reads payloads. */
class JsonCodecsTest {
    private final DefaultListableBeanFactory beans = new DefaultListableBeanFactory();

    record Paid(int orderId) {}

    @Test
    void codecUsesTheApplicationsNewestMapper() {
        assertThrows(CheckbackException.class, () -> JsonCodecs.find(beans).encode(new Paid(7)));
        beans.registerSingleton("two", new ObjectMapper().setPropertyNamingStrategy(PropertyNamingStrategies.SNAKE_CASE));
        assertRoundTrip("{\"order_id\":7}");
        beans.registerSingleton("three", JsonMapper.builder().build());
        assertRoundTrip("{\"orderId\":7}");
    }

    private void assertRoundTrip(String json) {
        var codec = JsonCodecs.find(beans);
        assertEquals(json, new String(codec.encode(new Paid(7)), UTF_8));
        assertEquals(new Paid(7), codec.decode(json.getBytes(UTF_8), Paid.class));
    }
}
