import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.util.Arrays;

/**
 * Runs Kafka's command-line tools one after another in one JVM, so that the client code stays compiled between runs. Each line on stdin
 * is a class name and its arguments. The tool's output is followed by a line that holds only the program's argument.
 */
public class ToolRunner {
    public static void main(String[] arguments) {
        BufferedReader commands = new BufferedReader(new InputStreamReader(System.in));
        try {
            for (String line; (line = commands.readLine()) != null; ) {
                String[] words = line.split(" ");
                Object toolArguments = Arrays.copyOfRange(words, 1, words.length);
                Class.forName(words[0]).getMethod("main", String[].class).invoke(null, toolArguments);
                System.out.println(arguments[0]);
                System.out.flush();
            }
        } catch (Exception error) {
            error.printStackTrace();
            // A client's threads would keep the JVM alive.
            System.exit(1);
        }
    }
}
