package io.checkback.spring;

/** The inbox did not record a message's effect, or the starter cannot work as it is set up. The message says what to do. */
public class CheckbackException extends RuntimeException {
    private static final long serialVersionUID = 1;

    public CheckbackException(String message) {
        super(message);
    }

    public CheckbackException(String message, Throwable cause) {
        super(message, cause);
    }
}
