package io.checkback.spring;

import java.util.Objects;
import java.util.stream.Stream;

/** Looks through the exceptions in which frameworks wrap a failure. */
final class Causes {
    /** Limits the walk through an exception's causes, which may form a cycle. */
    private static final int MAX_CAUSES = 32;

    private Causes() {}

    /** Returns the failure and its causes, outermost first. */
    static Stream<Throwable> of(Throwable failure) {
        return Stream.iterate(failure, Objects::nonNull, Throwable::getCause).limit(MAX_CAUSES);
    }

    /** Returns the outermost exception with which a handler has chosen its outcome, or null. */
    static Throwable chosenOutcome(Throwable failure) {
        return of(failure)
                .filter(it -> it instanceof RetryAfterException || it instanceof PermanentFailureException)
                .findFirst()
                .orElse(null);
    }
}
