package io.checkback.spring;

/**
 * A listener throws this if no retry can succeed. Its transaction rolls back, and the message becomes a dead letter at once,
 * which holds its order key until an operator resends or dismisses it. It also counts as the cause of another exception.
 */
public class PermanentFailureException extends RuntimeException {
    private static final long serialVersionUID = 1;

    public PermanentFailureException(String message) {
        super(message);
    }

    public PermanentFailureException(String message, Throwable cause) {
        super(message, cause);
    }

    public PermanentFailureException(Throwable cause) {
        super(cause);
    }
}
