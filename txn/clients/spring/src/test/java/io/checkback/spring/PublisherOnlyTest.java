package io.checkback.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import org.junit.jupiter.api.Test;
import org.springframework.beans.factory.annotation.Autowired;
import org.springframework.boot.actuate.health.HealthIndicator;
import org.springframework.boot.actuate.health.Status;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.boot.test.context.SpringBootTest;
import org.springframework.context.ApplicationContext;
import org.springframework.context.annotation.Bean;
import org.springframework.context.annotation.Configuration;
import org.springframework.transaction.PlatformTransactionManager;
import org.springframework.transaction.annotation.Transactional;

/** An application without listeners, whose broker is down. */
@SpringBootTest(classes = PublisherOnlyTest.Application.class, properties = "checkback.broker=127.0.0.1:1")
@ImportAutoConfiguration(CheckbackAutoConfiguration.class)
class PublisherOnlyTest {
    @Autowired
    private ApplicationContext context;

    @Configuration(proxyBeanMethods = false)
    static class Application {
        @Bean
        PlatformTransactionManager transactionManager() {
            return CheckbackTest.newDatabase();
        }
    }

    @Test
    @Transactional
    void publishStartsNoClient() {
        context.getBean(Checkback.class).publish("PAID", "7");
        assertTrue(context.getBean(InboxConsumerFactory.class).running.isEmpty());
    }

    @Test
    void healthIsUp() {
        assertEquals(Status.UP, context.getBean(HealthIndicator.class).health().getStatus());
    }
}
