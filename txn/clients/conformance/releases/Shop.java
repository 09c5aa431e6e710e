package shop;

import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;

/** The existing service to which docs/develop/spring.md adds its first class. */
@SpringBootApplication
public class Shop {
    public static void main(String[] arguments) {
        var application = new SpringApplication(Shop.class);
        application.setKeepAlive(true);
        application.run(arguments);
    }
}
