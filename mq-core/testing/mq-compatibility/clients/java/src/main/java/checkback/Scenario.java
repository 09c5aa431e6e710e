package checkback;

/** A claim about the broker. Throws if it does not hold. */
@FunctionalInterface
interface Scenario {
    void run(Fixture fixture) throws Exception;
}
