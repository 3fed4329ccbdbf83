import java.io.BufferedReader;
import java.io.InputStreamReader;
import org.apache.avro.Schema;
import org.apache.avro.SchemaCompatibility;

/** Reads lines with a writer's and a reader's schema around a tab, and prints 1 or 0 for each. */
public class AvroJudge {
    public static void main(String[] arguments) {
        new BufferedReader(new InputStreamReader(System.in)).lines().forEach(line -> {
            String[] texts = line.split("\t");
            Schema writer = new Schema.Parser().parse(texts[0]);
            Schema reader = new Schema.Parser().parse(texts[1]);
            var verdict = SchemaCompatibility.checkReaderWriterCompatibility(reader, writer).getType();
            System.out.print(verdict == SchemaCompatibility.SchemaCompatibilityType.COMPATIBLE ? 1 : 0);
        });
    }
}
