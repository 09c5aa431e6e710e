package io.checkback.spring;

/** A message was not published, or its effect was not recorded in the inbox. */
public class CheckbackException extends RuntimeException {
    private static final long serialVersionUID = 1;

    CheckbackException(String message) {
        super(message);
    }

    CheckbackException(String message, Throwable cause) {
        super(message, cause);
    }
}
