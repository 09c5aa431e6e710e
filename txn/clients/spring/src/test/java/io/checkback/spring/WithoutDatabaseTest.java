package io.checkback.spring;

import static org.junit.jupiter.api.Assertions.assertTrue;

import org.junit.jupiter.api.Test;
import org.springframework.context.annotation.AnnotationConfigApplicationContext;

/** A service that only calls partners has no transaction manager. */
class WithoutDatabaseTest {
    @Test
    void applicationStarts() {
        try (var context = new AnnotationConfigApplicationContext(CheckbackAutoConfiguration.class)) {
            assertTrue(context.getBean(InboxConsumerFactory.class).problems().isEmpty());
        }
    }
}
