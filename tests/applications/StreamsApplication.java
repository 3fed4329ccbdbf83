import java.time.Duration;
import java.util.List;
import java.util.Properties;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.Serdes;
import org.apache.kafka.common.utils.Utils;
import org.apache.kafka.streams.CloseOptions;
import org.apache.kafka.streams.KafkaStreams;
import org.apache.kafka.streams.KeyValue;
import org.apache.kafka.streams.StreamsBuilder;
import org.apache.kafka.streams.StreamsConfig;
import org.apache.kafka.streams.kstream.Grouped;
import org.apache.kafka.streams.kstream.KTable;
import org.apache.kafka.streams.kstream.Materialized;
import org.apache.kafka.streams.kstream.TimeWindows;
import org.apache.kafka.streams.processor.StateRestoreListener;

/** Runs one Kafka Streams topology. The argument is a properties file: `topology` names it, and application.id prefixes its topics. */
public class StreamsApplication {
    public static void main(String[] arguments) throws Exception {
        Properties properties = Utils.loadProps(arguments[0]);
        properties.put(StreamsConfig.DEFAULT_KEY_SERDE_CLASS_CONFIG, Serdes.StringSerde.class);
        properties.put(StreamsConfig.DEFAULT_VALUE_SERDE_CLASS_CONFIG, Serdes.StringSerde.class);
        String name = properties.getProperty("topology");
        String id = properties.getProperty(StreamsConfig.APPLICATION_ID_CONFIG);
        StreamsBuilder builder = new StreamsBuilder();
        switch (name) {
            case "word-count" -> wordCount(builder, id);
            case "windowed-count" -> windowedCount(builder, id);
            case "left-join" -> leftJoin(builder, id);
            default -> throw new IllegalArgumentException("unknown topology " + name);
        }
        KafkaStreams streams = new KafkaStreams(builder.build(), properties);
        streams.setGlobalStateRestoreListener(new RestoreReport());
        streams.setStateListener((state, previous) -> {
            if (state == KafkaStreams.State.ERROR) {
                Runtime.getRuntime().halt(1);
            }
        });
        // After SIGTERM it leaves its group.
        CloseOptions leave = CloseOptions.groupMembershipOperation(CloseOptions.GroupMembershipOperation.LEAVE_GROUP).withTimeout(Duration.ofMinutes(2));
        Runtime.getRuntime().addShutdownHook(new Thread(() -> streams.close(leave)));
        streams.start();
    }

    static void wordCount(StreamsBuilder builder, String id) {
        builder.<String, String>stream(id + "-lines")
            .flatMapValues(line -> List.of(line.split(" ")))
            .groupBy((key, word) -> word, Grouped.as("words"))
            .count(Materialized.as("counts"))
            .toStream()
            .mapValues(count -> count.toString())
            .to(id + "-output");
    }

    static void windowedCount(StreamsBuilder builder, String id) {
        builder.<String, String>stream(id + "-clicks")
            .groupByKey()
            .windowedBy(TimeWindows.ofSizeAndGrace(Duration.ofMinutes(1), Duration.ofHours(1)))
            .count(Materialized.as("counts"))
            .toStream()
            .map((key, count) -> KeyValue.pair(key.key() + "@" + key.window().start(), count.toString()))
            .to(id + "-output");
    }

    static void leftJoin(StreamsBuilder builder, String id) {
        KTable<String, String> users = builder.table(id + "-users", Materialized.as("users"));
        KTable<String, String> addresses = builder.table(id + "-addresses", Materialized.as("addresses"));
        users.leftJoin(addresses, (user, address) -> user + "," + address).toStream().to(id + "-output");
    }

    /** Prints how many records were restored from each changelog partition. */
    static class RestoreReport implements StateRestoreListener {
        @Override
        public void onRestoreStart(TopicPartition partition, String store, long start, long end) {}

        @Override
        public void onBatchRestored(TopicPartition partition, String store, long end, long records) {}

        @Override
        public void onRestoreEnd(TopicPartition partition, String store, long records) {
            System.out.println("restored " + records + " records of " + partition);
        }
    }
}
