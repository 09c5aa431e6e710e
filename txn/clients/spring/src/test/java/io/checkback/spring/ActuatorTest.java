package io.checkback.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;

import io.micrometer.core.instrument.binder.MeterBinder;
import io.micrometer.core.instrument.simple.SimpleMeterRegistry;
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
@SpringBootTest(classes = ActuatorTest.Application.class, properties = "checkback.name-server=127.0.0.1:1")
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

        @InboxListener(topic = "PAID", group = "receipts")
        void onPaid(String body) {}
    }

    @Test
    void healthIsDown() {
        var boot3 = context.getBean(org.springframework.boot.actuate.health.HealthIndicator.class).health();
        var boot4 = context.getBean(org.springframework.boot.health.contributor.HealthIndicator.class).health();
        assertEquals("DOWN {nameServer=cannot connect to 127.0.0.1:1}", boot3.toString());
        assertEquals(boot3.toString(), boot4.toString());
    }

    @Test
    void noQueueIsStuck() {
        var registry = new SimpleMeterRegistry();
        context.getBean(MeterBinder.class).bindTo(registry);
        assertEquals(0.0, registry.get("checkback.consumer.stuck.queues").gauge().value());
    }
}
