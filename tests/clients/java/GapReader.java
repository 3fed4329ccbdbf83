// A reader for tests/conformance/gap_reading.py. It ends each read when the consumer's position reaches the read's end.

import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;

public final class GapReader {
    public static void main(String[] arguments) {
        TopicPartition partition = new TopicPartition(arguments[1], 0);
        for (String read : List.of(arguments).subList(2, arguments.length)) {
            String[] fields = read.split(":");
            Map<String, Object> settings = Map.of(
                "bootstrap.servers", arguments[0], "max.partition.fetch.bytes", fields[2], "fetch.max.wait.ms", 20,
                "auto.offset.reset", "none", "enable.metrics.push", false);
            try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
                consumer.assign(List.of(partition));
                consumer.seek(partition, Long.parseLong(fields[0]));
                while (consumer.position(partition) < Long.parseLong(fields[1])) {
                    for (ConsumerRecord<String, String> record : consumer.poll(Duration.ofMillis(50))) {
                        System.out.println(record.offset() + " " + record.key() + " " + record.value());
                    }
                }
            }
            System.out.println("end");
        }
    }
}
