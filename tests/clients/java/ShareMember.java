// The Java share consumer of share_group.py, which describes the arguments and the output.
//
// Further arguments are the client's settings as NAME=VALUE. With hold.ms it renews each record for that long before it follows the plan.

import java.nio.charset.StandardCharsets;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.Properties;
import org.apache.kafka.clients.consumer.AcknowledgeType;
import org.apache.kafka.clients.consumer.ConsumerRecord;
import org.apache.kafka.clients.consumer.KafkaShareConsumer;
import org.apache.kafka.common.serialization.StringDeserializer;

public class ShareMember {
    static final Duration POLL = Duration.ofMillis(200);
    static final Duration COMMIT = Duration.ofSeconds(60);

    static volatile boolean stopping;

    final KafkaShareConsumer<String, String> consumer;
    final boolean explicit;
    final long holdNanos;
    final Map<List<Long>, Long> firstSeen = new HashMap<>();

    ShareMember(Properties settings) {
        explicit = settings.get("share.acknowledgement.mode").equals("explicit");
        holdNanos = Long.parseLong((String) settings.remove("hold.ms")) * 1_000_000;
        consumer = new KafkaShareConsumer<>(settings, new StringDeserializer(), new StringDeserializer());
    }

    public static void main(String[] arguments) {
        var settings = new Properties();
        settings.putAll(Map.of("bootstrap.servers", arguments[0], "group.id", arguments[1], "client.id", arguments[1]));
        settings.putAll(Map.of("share.acknowledgement.mode", "explicit", "hold.ms", "0"));
        for (int index = 3; index < arguments.length; index++) {
            String[] setting = arguments[index].split("=", 2);
            settings.put(setting[0], setting[1]);
        }
        var watcher = new Thread(() -> {
            new java.util.Scanner(System.in).hasNext();
            stopping = true;
        });
        watcher.setDaemon(true);
        watcher.start();
        var member = new ShareMember(settings);
        try (var consumer = member.consumer) {
            consumer.subscribe(List.of(arguments[2]));
            while (!stopping) {
                member.pollAndCommit();
            }
        }
    }

    void pollAndCommit() {
        long began = System.nanoTime();
        var records = consumer.poll(POLL);
        var actions = new ArrayList<String>();
        var entries = new ArrayList<String>();
        for (var record : records) {
            String action = actionFor(record, began);
            actions.add(action);
            entries.add("[%s, %s, \"%s\", %s, \"%s\"]".formatted(record.partition(), record.offset(), record.key(), count(record), action));
        }
        System.out.println("{\"polled\": %s, \"records\": %s, \"throttled\": %s}".formatted(began, entries, wasThrottled()));
        if (!explicit || records.isEmpty()) {
            return;
        }
        var remaining = actions.iterator();
        for (var record : records) {
            consumer.acknowledge(record, AcknowledgeType.valueOf(remaining.next().toUpperCase(Locale.ROOT)));
        }
        var confirmed = new ArrayList<Integer>();
        consumer.commitSync(COMMIT).forEach((partition, error) -> error.ifPresentOrElse(
            cause -> System.err.println(partition + ": " + cause), () -> confirmed.add(partition.partition())));
        System.out.println("{\"committed\": %s, \"partitions\": %s}".formatted(System.nanoTime(), confirmed));
    }

    String actionFor(ConsumerRecord<String, String> record, long now) {
        if (holdNanos > 0 && now - firstSeen.computeIfAbsent(List.of((long) record.partition(), record.offset()), place -> now) < holdNanos) {
            return "renew";
        }
        var header = record.headers().lastHeader("plan");
        if (!explicit || header == null) {
            return "accept";
        }
        String[] plan = new String(header.value(), StandardCharsets.UTF_8).split(",");
        return plan[Math.min(count(record), plan.length) - 1];
    }

    static int count(ConsumerRecord<String, String> record) {
        return record.deliveryCount().orElseThrow();
    }

    boolean wasThrottled() {
        return consumer.metrics().values().stream()
            .anyMatch(metric -> metric.metricName().name().equals("fetch-throttle-time-max") && (double) metric.metricValue() > 0);
    }
}
