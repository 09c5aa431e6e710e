package checkback;

import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;

/** The scenarios of the official Java gRPC client. {@code clients/grpc/README.md} says how they are run. */
public final class Main {
    /** Scenarios that 5.0.5 does not support. Its build excludes these classes. */
    private static final Map<String, List<String>> NEWER = Map.of(
        "RecentScenarios", List.of("send-recall", "send-priority", "connect-namespace"),
        "LiteScenarios", List.of("lite-subscribe", "lite-exclusive", "lite-start", "lite-retry", "lite-suspend"));

    private Main() {
    }

    public static void main(String[] args) throws Exception {
        Map<String, Scenario> usual = new LinkedHashMap<>();
        ConsumeScenarios.register(usual);
        TransactionScenarios.register(usual);
        ConnectionScenarios.register(usual);
        SendScenarios.register(usual);
        registerNewer(usual);
        Map<String, Scenario> onRequest = new LinkedHashMap<>();
        SlowScenarios.register(onRequest);
        MultiBrokerScenarios.register(onRequest);
        Driver.run(args, usual, onRequest);
    }

    private static void registerNewer(Map<String, Scenario> all) throws ReflectiveOperationException {
        for (String name : NEWER.keySet()) {
            try {
                Class.forName("checkback." + name).getDeclaredMethod("register", Map.class).invoke(null, all);
            } catch (ClassNotFoundException olderClient) {
                NEWER.get(name).forEach(scenario -> Driver.reportAbsent(scenario, "not in this client"));
            }
        }
    }
}
