package checkback;

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.Executors;
import java.util.concurrent.Future;

/** This program's side of the contract in {@code clients/grpc/README.md}: it runs scenarios, and asks the driver. */
final class Driver {
    /** Each scenario starts clients, which a small machine cannot do for all of them at once. */
    private static final int MAX_RUNNING_SCENARIOS = 16;
    /** The open request of each scenario. */
    private static final Map<String, CompletableFuture<String>> RESPONSES = new ConcurrentHashMap<>();

    private Driver() {
    }

    /** Runs the scenarios that the arguments name, or else the usual ones, and ends the process. */
    static void run(String[] args, Map<String, Scenario> usual, Map<String, Scenario> onRequest) throws Exception {
        Map<String, Scenario> all = new LinkedHashMap<>(usual);
        all.putAll(onRequest);
        if (args.length == 0) {
            System.err.println("arguments: HOST:PORT [SCENARIO...]; scenarios: " + all.keySet());
            System.exit(2);
        }
        new Thread(Driver::readResponses).start();
        List<String> chosen = args.length == 1 ? List.copyOf(usual.keySet()) : List.of(args).subList(1, args.length);
        var pool = Executors.newFixedThreadPool(MAX_RUNNING_SCENARIOS);
        List<Future<Boolean>> outcomes = new ArrayList<>();
        for (String name : chosen) {
            outcomes.add(pool.submit(() -> passes(args[0], name, all.get(name))));
        }
        boolean allPassed = true;
        for (Future<Boolean> outcome : outcomes) {
            allPassed &= outcome.get();
        }
        System.exit(allPassed ? 0 : 1);
    }

    static void reportAbsent(String scenario, String reason) {
        System.out.println("ABSENT " + scenario + ": " + reason);
    }

    /** Returns the text of the driver's response. */
    static String ask(String scenario, String request) {
        var open = new CompletableFuture<String>();
        RESPONSES.put(scenario, open);
        System.out.println("ASK " + scenario + " " + request);
        String response = open.join();
        Checks.check(response.startsWith("OK"), response);
        return response.substring("OK".length()).strip();
    }

    private static void readResponses() {
        new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8)).lines().forEach(line -> {
            String[] words = line.split(" ", 2);
            RESPONSES.remove(words[0]).complete(words[1]);
        });
        // The driver has ended.
        System.exit(1);
    }

    private static boolean passes(String endpoint, String name, Scenario scenario) {
        long started = System.nanoTime();
        try (Fixture fixture = new Fixture(endpoint, name)) {
            Checks.check(scenario != null, "there is no such scenario");
            scenario.run(fixture);
            System.out.println("PASS " + name + " (" + (System.nanoTime() - started) / 1_000_000 + " ms)");
            return true;
        } catch (Throwable failure) {
            System.out.println("FAIL " + name + ": " + Checks.describe(failure));
            failure.printStackTrace();
            return false;
        }
    }
}
