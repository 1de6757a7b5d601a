import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import java.util.concurrent.TimeUnit;
import java.util.regex.Pattern;

/**
 * Differential BROKERS PATTERN: runs the scenarios whose names match, and prints what they observe as "scenario/key = value".
 * It then prints "kill", waits for a line that confirms that broker 3 is dead, and runs the scenarios that need that.
 */
public final class Differential {
    /** Scenarios mostly wait, but each client has threads of its own. */
    private static final int CONCURRENT_SCENARIOS = 10;

    interface Body {
        void run(Scenario scenario) throws Exception;
    }

    private final Map<String, Body> healthy = new LinkedHashMap<>();
    private final Map<String, Body> degraded = new LinkedHashMap<>();

    void add(String name, Body body) {
        if (healthy.put(name, body) != null) {
            throw new IllegalArgumentException("two scenarios are named " + name);
        }
    }

    void addWithDeadBroker(String name, Body body) {
        degraded.put(name, body);
    }

    public static void main(String[] arguments) throws Exception {
        Differential all = new Differential();
        // The slowest first.
        Rebalances.register(all);
        ClassicGroups.register(all);
        Assignors.register(all);
        ConsumerProtocolGroups.register(all);
        ShareGroups.register(all);
        ShareRequests.register(all);
        Transactions.register(all);
        TransactionRequests.register(all);
        GroupAdministration.register(all);
        Versions.register(all);
        Fetching.register(all);
        Logins.register(all);
        Requests.register(all);
        Producers.register(all);
        Consumers.register(all);
        Administration.register(all);
        Listings.register(all);
        Settings.register(all);

        Pattern pattern = Pattern.compile(arguments[1]);
        run(all.healthy, arguments[0], pattern);
        if (all.degraded.keySet().stream().anyMatch(pattern.asPredicate())) {
            System.out.println("kill");
            new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8)).readLine();
            run(all.degraded, arguments[0], pattern);
        }
        System.exit(0);
    }

    private static void run(Map<String, Body> scenarios, String brokers, Pattern pattern) throws InterruptedException {
        ExecutorService pool = Executors.newFixedThreadPool(CONCURRENT_SCENARIOS);
        scenarios.forEach((name, body) -> {
            if (pattern.matcher(name).find()) {
                pool.execute(() -> new Scenario(name, brokers).run(body));
            }
        });
        pool.shutdown();
        pool.awaitTermination(1, TimeUnit.HOURS);
    }
}
