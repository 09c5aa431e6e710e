package checkback;

import java.util.List;
import java.util.stream.Stream;
import org.springframework.boot.Banner;
import org.springframework.boot.WebApplicationType;
import org.springframework.boot.autoconfigure.EnableAutoConfiguration;
import org.springframework.boot.builder.SpringApplicationBuilder;
import org.springframework.context.ConfigurableApplicationContext;
import org.springframework.context.annotation.Configuration;

/** A service on Spring Boot with the starter's template. The property {@code checkback.scenario} names its topic and its group. */
@Configuration(proxyBeanMethods = false)
@EnableAutoConfiguration
class SpringService {
    /**
     * Starts a service with these further beans and properties. Only one starts or stops at a time, because each sets up the
     * logging of the whole JVM.
     */
    static synchronized ConfigurableApplicationContext start(Fixture fixture, List<Class<?>> beans, String... properties) {
        return new SpringApplicationBuilder(SpringService.class).sources(beans.toArray(new Class<?>[0]))
            .web(WebApplicationType.NONE).bannerMode(Banner.Mode.OFF).registerShutdownHook(false)
            .properties(
                "checkback.scenario=" + fixture.name,
                "rocketmq.producer.endpoints=" + fixture.endpoint(),
                "rocketmq.producer.topic=" + fixture.name,
                "rocketmq.producer.request-timeout=" + Fixture.REQUEST_SECONDS,
                "rocketmq.push-consumer.endpoints=" + fixture.endpoint(),
                "logging.level.root=warn")
            .properties(credentials())
            .properties(properties)
            .run();
    }

    private static String[] credentials() {
        if (Fixture.ACCESS_KEY == null) {
            return new String[0];
        }
        return Stream.of("rocketmq.producer.", "rocketmq.push-consumer.", "rocketmq.simple-consumer.")
            .flatMap(prefix -> Stream.of(prefix + "access-key=" + Fixture.ACCESS_KEY, prefix + "secret-key=" + Fixture.SECRET_KEY))
            .toArray(String[]::new);
    }

    static synchronized void stop(ConfigurableApplicationContext service) {
        service.close();
    }
}
