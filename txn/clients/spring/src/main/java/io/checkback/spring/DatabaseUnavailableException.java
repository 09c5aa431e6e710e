package io.checkback.spring;

/** The inbox could not write or read its own row, which is no fault of the message. Wait and try again. */
public class DatabaseUnavailableException extends CheckbackException {
    private static final long serialVersionUID = 1;

    /** Throws until the database is writable again. It is null if the outage may concern only one of several shards. */
    transient Runnable probe;

    DatabaseUnavailableException(String message, Throwable cause) {
        super(message, cause);
    }
}
