package io.checkback.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;

import io.micrometer.core.instrument.MeterRegistry;
import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.test.annotation.DirtiesContext;
import org.springframework.transaction.PlatformTransactionManager;

/** What an application with a listener reports if it has started while its broker is down. */
@SpringBootTest(classes = ActuatorTest.Application.class, properties = "checkback.broker=127.0.0.1:1")
@ImportAutoConfiguration(CheckbackAutoConfiguration.class)
@DirtiesContext
class ActuatorTest {
    @Autowired
    private ApplicationContext context;

    @Configuration(proxyBeanMethods = false)
    static class Application {
        @Bean
        PlatformTransactionManager transactionManager() {
            return CheckbackTest.newDatabase();
        }

        @Bean
        MeterRegistry registry() {
            return new SimpleMeterRegistry();
        }

        @InboxListener(topic = "PAID", group = "receipts")
        void onPaid(String body) {}
    }

    @Test
    void healthIsDown() {
        var boot3 = context.getBean(org.springframework.boot.actuate.health.HealthIndicator.class).health();
        var boot4 = context.getBean(org.springframework.boot.health.contributor.HealthIndicator.class).health();
        assertEquals("DOWN {receipts PAID=waits for the broker at 127.0.0.1:1}", boot3.toString());
        assertEquals(boot3.toString(), boot4.toString());
    }

    @Test
    void deliveryIsTimedByItsOutcome() {
        var message = new ReceivedMessage("01", "PAID", new byte[1], null, List.of(), Map.of(), 0, 1);
        context.getBean(DeliveryObserver.class).afterDelivery("receipts", message, DeliveryObserver.Outcome.FAILED, Duration.ZERO);
        var timer = context.getBean(MeterRegistry.class).get("checkback.consume").tags("topic", "PAID", "outcome", "failed").timer();
        assertEquals(1, timer.count());
    }
}
