package checkback;

import io.checkback.spring.InboxListener;
import org.springframework.context.annotation.Profile;
import org.springframework.resilience.annotation.Retryable;
import org.springframework.stereotype.Component;

/** A listener with the retries of Spring 7. The application must not start with it. */
@Component
@Profile("retried")
public class RetriedListener {
    @Retryable
    @InboxListener(topic = "${driver.topic}", group = "retried")
    public void on(String body) {}
}
