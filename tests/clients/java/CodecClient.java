// A client for test_codecs.py. Arguments: BOOTSTRAP TOPIC CODEC.
// It sends each line of its input as one batch, reads the topic, and prints the values.

import java.time.Duration;
import java.util.List;
import java.util.Map;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public final class CodecClient {
    public static void main(String[] arguments) throws Exception {
        List<String> values = new String(System.in.readAllBytes()).lines().toList();
        Map<String, Object> settings = Map.of(
            "bootstrap.servers", arguments[0], "compression.type", arguments[2], "linger.ms", 0,
            "auto.offset.reset", "earliest", "fetch.max.wait.ms", 20);
        try (var producer = new KafkaProducer<>(settings, new StringSerializer(), new StringSerializer())) {
            for (String value : values) {
                producer.send(new ProducerRecord<>(arguments[1], value)).get();
            }
        }
        TopicPartition partition = new TopicPartition(arguments[1], 0);
        try (var consumer = new KafkaConsumer<>(settings, new StringDeserializer(), new StringDeserializer())) {
            consumer.assign(List.of(partition));
            while (consumer.position(partition) < values.size()) {
                consumer.poll(Duration.ofMillis(50)).forEach(record -> System.out.println(record.value()));
            }
        }
    }
}
