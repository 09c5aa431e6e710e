package io.checkback.spring;

import com.fasterxml.jackson.databind.ObjectMapper;
import java.io.IOException;
import java.io.UncheckedIOException;
import java.lang.reflect.Type;
import org.springframework.beans.factory.BeanFactory;
import org.springframework.util.ClassUtils;
import tools.jackson.databind.json.JsonMapper;

/** Finds the application's JSON mapper. Either version of Jackson may be absent, so each has a class of its own. */
final class JsonCodecs {
    static final String ADVICE = "add spring-boot-starter-json, mark one mapper as @Primary, or declare a PayloadCodec bean";

    private JsonCodecs() {}

    static PayloadCodec find(BeanFactory beans) {
        if (hasBean(beans, "tools.jackson.databind.json.JsonMapper")) {
            return new Jackson3(beans);
        }
        if (hasBean(beans, "com.fasterxml.jackson.databind.ObjectMapper")) {
            return new Jackson2(beans);
        }
        return new Missing();
    }

    private static boolean hasBean(BeanFactory beans, String className) {
        var loader = JsonCodecs.class.getClassLoader();
        return ClassUtils.isPresent(className, loader)
                && beans.getBeanProvider(ClassUtils.resolveClassName(className, loader)).getIfUnique() != null;
    }

    private record Jackson3(JsonMapper json) implements PayloadCodec {
        Jackson3(BeanFactory beans) {
            this(beans.getBean(JsonMapper.class));
        }

        @Override
        public byte[] encode(Object payload) {
            return json.writeValueAsBytes(payload);
        }

        @Override
        public Object decode(byte[] body, Type type) {
            return json.readValue(body, json.constructType(type));
        }
    }

    private record Jackson2(ObjectMapper json) implements PayloadCodec {
        Jackson2(BeanFactory beans) {
            this(beans.getBean(ObjectMapper.class));
        }

        @Override
        public byte[] encode(Object payload) {
            try {
                return json.writeValueAsBytes(payload);
            } catch (IOException cause) {
                throw new UncheckedIOException(cause);
            }
        }

        @Override
        public Object decode(byte[] body, Type type) {
            try {
                return json.readValue(body, json.constructType(type));
            } catch (IOException cause) {
                throw new UncheckedIOException(cause);
            }
        }
    }

    /** Lets an application without a mapper start, because bytes and text need none. */
    record Missing() implements PayloadCodec {
        @Override
        public byte[] encode(Object payload) {
            throw new CheckbackException("no JSON mapper writes " + payload.getClass().getName() + ": " + ADVICE);
        }

        @Override
        public Object decode(byte[] body, Type type) {
            throw new CheckbackException("no JSON mapper reads " + type.getTypeName() + ": " + ADVICE);
        }
    }
}
