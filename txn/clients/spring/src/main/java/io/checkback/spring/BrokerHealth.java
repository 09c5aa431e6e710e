package io.checkback.spring;

import java.util.Optional;

/** What the results of a consumer's receives say about its health. */
final class BrokerHealth {
    private final String addresses;
    /** Lasts until the broker accepts a receive. Null without one. */
    private String rejection;
    private boolean isUnreachable;
    private boolean isFailing;

    BrokerHealth(String addresses) {
        this.addresses = addresses;
    }

    synchronized void recordSuccess() {
        rejection = null;
        isUnreachable = false;
        isFailing = false;
    }

    /** Returns true for the first failure and the first rejection since a success, which are worth a line in the log. */
    synchronized boolean recordFailure(Throwable failure) {
        boolean isNews = !isFailing;
        isFailing = true;
        isUnreachable = !(failure instanceof BrokerClient.StatusException);
        if (failure instanceof BrokerClient.StatusException response && response.isRejection()) {
            isNews = rejection == null;
            rejection = response.getMessage();
        }
        return isNews;
    }

    synchronized Optional<String> problem() {
        if (rejection != null) {
            return Optional.of("is rejected by the broker: " + rejection);
        }
        return isUnreachable ? Optional.of("waits for the broker at " + addresses) : Optional.empty();
    }
}
