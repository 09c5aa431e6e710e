package io.checkback.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.time.Duration;
import java.util.Map;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.CsvSource;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.source.MapConfigurationPropertySource;

/** What the broker learns of each exception of a handler. */
class FailureReportTest {
    private static final Map<String, RuntimeException> FAILURES = Map.of(
            "error", new IllegalStateException("down"),
            "retry", new RetryAfterException(Duration.ofSeconds(7)),
            "wrapped retry", new IllegalStateException(new RetryAfterException(Duration.ofSeconds(7))),
            "permanent", new PermanentFailureException("invalid"),
            "wrapped permanent", new IllegalStateException(new PermanentFailureException("invalid")),
            "permanent around retry", new PermanentFailureException(new RetryAfterException(Duration.ZERO)));

    @ParameterizedTest
    @CsvSource({
        "error,                  false,   , failed,    30, false",
        "error,                  false, 30s,         , 30, false",
        "error,                  true,  5s,          ,  1, true",
        "retry,                  false, 5s, later,      7, true",
        "retry,                  true,    , later,      7, true",
        "wrapped retry,          false,   , later,      7, true",
        "permanent,              false, 5s, permanent,  5, false",
        "permanent,              true,    , permanent, 30, false",
        "wrapped permanent,      false,   , permanent, 30, false",
        "permanent around retry, false,   , permanent, 30, false",
    })
    void reportFollowsTheException(String failure, boolean isOrdered, String setting, String outcome, long seconds, boolean suspend) {
        var source = new MapConfigurationPropertySource();
        if (setting != null) {
            source.put("checkback.invisible-time", setting);
        }
        var properties = new Binder(source).bindOrCreate("checkback", CheckbackProperties.class);
        var expected = new FailureReport(outcome, Duration.ofSeconds(seconds), suspend);
        assertEquals(expected, FailureReport.of(FAILURES.get(failure), isOrdered, properties));
    }

    @Test
    void delayIsClampedToWhatTheBrokerAccepts() {
        assertEquals(Duration.ZERO, new RetryAfterException(Duration.ofSeconds(-1)).delay());
        assertEquals(Duration.ofHours(12), new RetryAfterException(Duration.ofDays(1)).delay());
    }
}
