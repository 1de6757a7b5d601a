import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.concurrent.BlockingQueue;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.locks.LockSupport;
import org.apache.kafka.common.utils.internals.Exit;

/**
 * Runs Kafka's command-line tools in one JVM, because starting one takes longer than most commands.
 * Each line of standard input is a class and its arguments, separated by tabs. The tool's output is followed by "exit CODE".
 */
public final class Tools {
    private static final BlockingQueue<Integer> CODES = new LinkedBlockingQueue<>();

    private Tools() {}

    public static void main(String[] ignored) throws Exception {
        System.setErr(System.out);
        // The tool's thread stops here. An exception would be caught and reported as a failure.
        Exit.setExitProcedure((code, message) -> {
            CODES.add(code);
            while (true) {
                LockSupport.park();
            }
        });
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        for (String line; (line = input.readLine()) != null; ) {
            String[] words = line.split("\t");
            new Thread(() -> run(words[0], Arrays.copyOfRange(words, 1, words.length))).start();
            System.out.println("\nexit " + CODES.take());
        }
        System.exit(0);
    }

    private static void run(String tool, Object arguments) {
        try {
            Class.forName(tool).getMethod("main", String[].class).invoke(null, arguments);
            CODES.add(0);
        } catch (ReflectiveOperationException thrown) {
            thrown.printStackTrace();
            CODES.add(1);
        }
    }
}
