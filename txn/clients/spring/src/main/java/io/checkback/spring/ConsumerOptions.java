package io.checkback.spring;

import java.util.Set;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import org.springframework.util.Assert;

/** What a consumer receives, and how it runs its handler. {@link InboxListener} explains each value. */
public record ConsumerOptions(String group, String topic, String tags, boolean ordered, int concurrency, int batchSize) {
    static final int DEFAULT_CONCURRENCY = 4;
    /** The most messages that share a transaction. */
    static final int MAX_BATCH_SIZE = 32;
    private static final int MAX_CONCURRENCY = 1000;

    public ConsumerOptions {
        Assert.hasText(group, "the consumer group is empty");
        Assert.hasText(topic, "the topic is empty");
        Assert.hasText(tags, "the tags are empty: write * for all messages");
        Assert.isTrue(concurrency >= 1 && concurrency <= MAX_CONCURRENCY, "concurrency must be from 1 to " + MAX_CONCURRENCY);
        Assert.isTrue(batchSize >= 1 && batchSize <= MAX_BATCH_SIZE, "batchSize must be from 1 to " + MAX_BATCH_SIZE);
    }

    /** Selects all messages of the topic, for a handler that gets one at a time. */
    public ConsumerOptions(String group, String topic) {
        this(group, topic, "*", false, DEFAULT_CONCURRENCY, 1);
    }

    /** Reads the expression as the broker does. An empty set selects all messages. */
    Set<String> tagSet() {
        var parts = tags.strip().equals("*") ? Stream.<String>empty() : Stream.of(tags.split("\\|\\|"));
        return parts.map(String::strip).filter(tag -> !tag.isEmpty()).collect(Collectors.toSet());
    }
}
