package checkback;

/** The JSON body of the service's messages. */
record Order(String id, int cents) {
}
