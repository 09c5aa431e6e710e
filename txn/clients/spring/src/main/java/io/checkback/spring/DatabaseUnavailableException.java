package io.checkback.spring;

/** The inbox could not write or read its own row, which is no fault of the message. Wait and try again. */
public class DatabaseUnavailableException extends CheckbackException {
    private static final long serialVersionUID = 1;

    DatabaseUnavailableException(String message, Throwable cause) {
        super(message, cause);
    }
}
