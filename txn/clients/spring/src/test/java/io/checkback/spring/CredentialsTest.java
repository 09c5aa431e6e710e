package io.checkback.spring;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.util.Map;
import org.junit.jupiter.api.Test;
import org.springframework.boot.context.properties.bind.Binder;
import org.springframework.boot.context.properties.source.MapConfigurationPropertySource;

/** The credentials that the properties yield. */
class CredentialsTest {
    @Test
    void credentialsOmitTheLineBreakAndTheMarkOfTheirFile() {
        var source = new MapConfigurationPropertySource(
                Map.of("checkback.access-key", "shop\n", "checkback.secret-key", "\uFEFF secret \r\n"));
        var properties = new Binder(source).bind("checkback", CheckbackProperties.class).get();
        assertEquals("shop", properties.accessKey());
        assertEquals(" secret ", properties.secretKey());
    }

    @Test
    void credentialsForAnotherMachineNeedNoCaFileWhenTlsIsEnabled() {
        var source = new MapConfigurationPropertySource(Map.of("checkback.broker", "broker.example:8081",
                "checkback.access-key", "shop", "checkback.secret-key", "secret", "checkback.tls-enabled", "true"));
        var properties = new Binder(source).bind("checkback", CheckbackProperties.class).get();
        assertEquals("broker.example", properties.brokerAddresses().get(0).getHost());
    }
}
