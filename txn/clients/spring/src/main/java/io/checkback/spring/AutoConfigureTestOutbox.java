package io.checkback.spring;

import java.lang.annotation.Documented;
import java.lang.annotation.ElementType;
import java.lang.annotation.Inherited;
import java.lang.annotation.Retention;
import java.lang.annotation.RetentionPolicy;
import java.lang.annotation.Target;
import org.springframework.boot.autoconfigure.ImportAutoConfiguration;
import org.springframework.context.annotation.Import;

/** Gives a test the bean {@link TestOutbox} on the primary DataSource. The starter then starts no listener. */
@Documented
@Inherited
@Retention(RetentionPolicy.RUNTIME)
@Target(ElementType.TYPE)
@Import(TestOutbox.class)
@ImportAutoConfiguration(CheckbackAutoConfiguration.class)
public @interface AutoConfigureTestOutbox {}
