package io.checkback.spring;

import org.springframework.util.Assert;

/**
 * How a consumer runs its listener.
 *
 * @param ordered see {@link InboxListener#ordered}
 * @param concurrency the most calls that run at once, from 1 to 1000
 */
public record ConsumerOptions(boolean ordered, int concurrency) {
    static final int DEFAULT_CONCURRENCY = 4;
    /** The official client's limit. */
    private static final int MAX_CONCURRENCY = 1000;
    public static final ConsumerOptions DEFAULT = new ConsumerOptions(false, DEFAULT_CONCURRENCY);

    public ConsumerOptions {
        Assert.isTrue(concurrency >= 1 && concurrency <= MAX_CONCURRENCY,
                "concurrency must be from 1 to " + MAX_CONCURRENCY + ", but is " + concurrency);
    }
}
