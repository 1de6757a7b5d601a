import java.util.Arrays;

/** Supervised CLASS ARGUMENTS: runs a Java program that ends with its parent process, so that a crashed test leaves nothing behind. */
public final class Supervised {
    private Supervised() {}

    public static void main(String[] arguments) throws ReflectiveOperationException {
        ProcessHandle.current().parent().orElseThrow().onExit().thenRun(() -> Runtime.getRuntime().halt(1));
        Object rest = Arrays.copyOfRange(arguments, 1, arguments.length);
        Class.forName(arguments[0]).getMethod("main", String[].class).invoke(null, rest);
    }
}
