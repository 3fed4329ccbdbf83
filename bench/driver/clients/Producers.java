import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.Arrays;
import java.util.HashMap;
import java.util.Locale;
import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.Semaphore;
import java.util.concurrent.ThreadLocalRandom;
import java.util.concurrent.atomic.AtomicLong;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.IntStream;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** The Java client of scripts/bench. libraries.py describes its flags and its output. */
public final class Producers {
    private static final Map<String, String> FLAGS = new HashMap<>();
    private static final Queue<Long> LATENCIES = new ConcurrentLinkedQueue<>();
    private static final AtomicLong PRODUCED = new AtomicLong();
    private static final AtomicLong CONSUMED = new AtomicLong();
    private static final Semaphore READY = new Semaphore(0);
    private static volatile boolean measuring;
    private static byte[][] values;

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        for (String word : arguments) {
            FLAGS.put(word.substring(1, word.indexOf('=')), word.substring(word.indexOf('=') + 1));
        }
        int recordBytes = number("record-bytes");
        values = new byte[Math.min(4096, 1 + (4 << 20) / recordBytes)][];
        Arrays.setAll(values, index -> text(recordBytes));
        IntStream.range(0, number("connections")).forEach(index -> new Thread(() -> produce(index)).start());
        IntStream.range(0, number("fan-out")).forEach(index -> new Thread(Producers::consume).start());
        READY.acquire(number("connections") + number("fan-out"));
        System.out.println("ready");
        System.in.read();
        long start = System.nanoTime();
        measuring = true;
        System.in.read();
        measuring = false;
        String report = "{\"seconds\":%f,\"count\":%d,\"bytes\":%d,\"consumed\":%d,\"latencies\":%s}%n";
        double seconds = (System.nanoTime() - start) / 1e9;
        System.out.printf(Locale.ROOT, report, seconds, PRODUCED.get(), PRODUCED.get() * recordBytes, CONSUMED.get(), LATENCIES);
        System.out.flush();
        Runtime.getRuntime().halt(0);
    }

    private static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    private static int number(String name) {
        return Integer.parseInt(FLAGS.getOrDefault(name, "0"));
    }

    private static byte[] text(int bytes) {
        var random = ThreadLocalRandom.current();
        var text = new StringBuilder();
        while (text.length() < bytes) {
            text.append("{\"customer\":").append(random.nextInt(100_000_000));
            text.append(",\"article\":").append(random.nextInt(10_000)).append(",\"state\":\"ordered\"}");
        }
        return text.substring(0, bytes).getBytes();
    }

    private static Map<String, Object> settings() {
        Map<String, Object> settings = new HashMap<>(Map.of("bootstrap.servers", FLAGS.get("address")));
        if (FLAGS.containsKey("ca")) {
            settings.putAll(Map.of("security.protocol", "SSL", "ssl.truststore.type", "PEM", "ssl.truststore.location", FLAGS.get("ca")));
        }
        return settings;
    }

    private static void produce(int index) {
        var settings = settings();
        settings.putAll(Map.of("acks", FLAGS.get("acks"), "compression.type", FLAGS.get("codec"), "linger.ms", FLAGS.get("linger-ms")));
        if (number("batch-bytes") > 0) {
            settings.put("max.request.size", number("batch-bytes"));
        }
        if (number("transaction-records") > 0) {
            settings.put("transactional.id", FLAGS.get("topic") + "-" + index);
        }
        var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
        if (number("transaction-records") > 0) {
            commitRepeatedly(producer, new ProducerRecord<>(FLAGS.get("topic"), index % number("partitions"), null, values[0]));
        } else {
            sendRepeatedly(producer);
        }
    }

    private static void sendRepeatedly(KafkaProducer<byte[], byte[]> producer) {
        var random = ThreadLocalRandom.current();
        String topic = FLAGS.get("topic");
        boolean isKeyed = Boolean.parseBoolean(FLAGS.get("keyed"));
        long interval = number("rate") > 0 ? 1_000_000_000L * number("connections") / number("rate") : 0;
        producer.send(new ProducerRecord<>(topic, values[0]));
        producer.flush();
        READY.release();
        for (long due = System.nanoTime() + random.nextLong(interval + 1); ; due += interval) {
            LockSupport.parkNanos(due - System.nanoTime());
            byte[] key = isKeyed ? ByteBuffer.allocate(8).putLong(random.nextLong()).array() : null;
            producer.send(new ProducerRecord<>(topic, key, values[random.nextInt(values.length)]), (metadata, error) -> {
                if (error != null) {
                    fail(error);
                }
                PRODUCED.addAndGet(measuring ? 1 : 0);
            });
        }
    }

    private static void commitRepeatedly(KafkaProducer<byte[], byte[]> producer, ProducerRecord<byte[], byte[]> record) {
        int records = number("transaction-records");
        producer.initTransactions();
        for (long count = 0; ; count++) {
            long start = System.nanoTime();
            producer.beginTransaction();
            for (int i = 0; i < records; i++) {
                producer.send(record);
            }
            // Without this, a client that shares one core now and then gets INVALID_TXN_STATE, also from Kafka.
            producer.flush();
            producer.commitTransaction();
            if (count == 0) {
                READY.release();
            }
            if (measuring) {
                LATENCIES.add((System.nanoTime() - start) / 1000);
            }
        }
    }

    private static void consume() {
        var consumer = new KafkaConsumer<>(settings(), new ByteArrayDeserializer(), new ByteArrayDeserializer());
        consumer.assign(IntStream.range(0, number("partitions")).mapToObj(index -> new TopicPartition(FLAGS.get("topic"), index)).toList());
        while (consumer.poll(Duration.ofSeconds(1)).isEmpty()) {}
        READY.release();
        while (true) {
            int records = consumer.poll(Duration.ofSeconds(1)).count();
            CONSUMED.addAndGet(measuring ? records : 0);
        }
    }
}
