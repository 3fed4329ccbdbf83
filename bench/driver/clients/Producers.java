import java.util.Map;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.CountDownLatch;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** Transactional Java producers, one thread each. The arguments and the output are described in transactional.py. */
public final class Producers {
    private static final Queue<Long> LATENCIES = new ConcurrentLinkedQueue<>();
    private static volatile boolean measuring;

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        String bootstrap = arguments[0], topic = arguments[1];
        int partitions = Integer.parseInt(arguments[2]), producers = Integer.parseInt(arguments[3]), records = Integer.parseInt(arguments[4]);
        byte[] value = new byte[Integer.parseInt(arguments[5])];
        var initialized = new CountDownLatch(producers);
        for (int number = 0; number < producers; number++) {
            Map<String, Object> settings = Map.of("bootstrap.servers", bootstrap, "transactional.id", topic + "-" + number);
            var record = new ProducerRecord<byte[], byte[]>(topic, number % partitions, null, value);
            new Thread(() -> produce(settings, record, records, initialized)).start();
        }
        initialized.await();
        System.out.println("ready");
        System.in.read();
        measuring = true;
        System.in.read();
        measuring = false;
        LATENCIES.forEach(System.out::println);
        System.out.flush();
        Runtime.getRuntime().halt(0);
    }

    private static void produce(Map<String, Object> settings, ProducerRecord<byte[], byte[]> record, int records, CountDownLatch initialized) {
        var producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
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
                initialized.countDown();
            }
            if (measuring) {
                LATENCIES.add((System.nanoTime() - start) / 1000);
            }
        }
    }
}
