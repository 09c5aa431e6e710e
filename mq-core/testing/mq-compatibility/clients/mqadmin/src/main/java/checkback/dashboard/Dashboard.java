package checkback.dashboard;

/**
 * Every call that RocketMQ Dashboard makes of a broker and its name server ({@link AccessLists} and proxies apart), through
 * the same admin client, in the order of its pages: {@code java -cp mqadmin.jar checkback.dashboard.Dashboard HOST:PORT}.
 * Prints {@code PASS page: call -> what it shows} or {@code FAIL page: call: reason}; the exit status is 1 when one failed.
 *
 * <p>The broker must be called {@code broker-a} and have traceTopicEnable=true. The dashboard itself is in no registry.
 */
public final class Dashboard {
    private Dashboard() {
    }

    public static void main(String[] args) throws Exception {
        boolean green = true;
        try (Fixture fixture = new Fixture(args[0])) {
            Page[] pages = {
                Overview.cluster(fixture), Topics.page(fixture), Consumers.page(fixture), Consumers.producers(fixture),
                Messages.page(fixture), Messages.deadLetters(fixture), Messages.traces(fixture), Overview.charts(fixture),
                Topics.resets(fixture),
            };
            for (Page page : pages) {
                green &= page.opens();
            }
        }
        System.exit(green ? 0 : 1);
    }
}
