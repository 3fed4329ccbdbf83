// The Java client's part of test_security_clients.py, which describes the input and the output.

import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Set;
import java.util.concurrent.ExecutorService;
import java.util.concurrent.Executors;
import javax.security.auth.callback.Callback;
import javax.security.auth.callback.UnsupportedCallbackException;
import javax.security.auth.login.AppConfigurationEntry;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.security.auth.AuthenticateCallbackHandler;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerToken;
import org.apache.kafka.common.security.oauthbearer.OAuthBearerTokenCallback;
import org.apache.kafka.common.serialization.StringDeserializer;
import org.apache.kafka.common.serialization.StringSerializer;

public final class SecureClient {
    record Case(String name, String bootstrap, String protocol, String mechanism, String secret, String ca, String keystore, String until) {}

    public static void main(String[] arguments) {
        ExecutorService pool = Executors.newFixedThreadPool(4);
        new BufferedReader(new InputStreamReader(System.in)).lines().forEach(line -> pool.execute(() -> {
            String[] f = line.split("\t", -1);
            try {
                System.out.println(f[0] + " " + run(new Case(f[0], f[1], f[2], f[3], f[4], f[5], f[6], f[7])));
            } catch (Exception error) {
                System.out.println(f[0] + " failed: " + error);
            }
        }));
        pool.shutdown();
    }

    static int run(Case test) throws Exception {
        Map<String, Object> producing = settings(test), consuming = settings(test);
        producing.put("linger.ms", 0);
        consuming.putAll(Map.of("group.id", test.name, "auto.offset.reset", "earliest", "enable.auto.commit", false));
        try (var producer = new KafkaProducer<>(producing, new StringSerializer(), new StringSerializer());
                var consumer = new KafkaConsumer<>(consuming, new StringDeserializer(), new StringDeserializer())) {
            consumer.subscribe(List.of(test.name));
            int count = 0;
            for (; count < 3 || !Files.exists(Path.of(test.until)); count++) {
                producer.send(new ProducerRecord<>(test.name, Integer.toString(count))).get();
                List<String> values = new ArrayList<>();
                for (int polls = 0; values.isEmpty() && polls < 60; polls++) {
                    consumer.poll(Duration.ofSeconds(1)).forEach(record -> values.add(record.value()));
                }
                if (!values.equals(List.of(Integer.toString(count)))) {
                    throw new IllegalStateException("read " + values + " instead of " + count);
                }
                Thread.sleep(50);
            }
            consumer.commitSync();
            return count;
        }
    }

    static Map<String, Object> settings(Case test) {
        Map<String, Object> settings = new HashMap<>(Map.of("bootstrap.servers", test.bootstrap, "security.protocol", test.protocol));
        if (!test.ca.isEmpty()) {
            settings.putAll(Map.of("ssl.truststore.type", "PEM", "ssl.truststore.location", test.ca));
        }
        if (!test.keystore.isEmpty()) {
            settings.putAll(Map.of("ssl.keystore.type", "PEM", "ssl.keystore.location", test.keystore));
        }
        if (!test.mechanism.isEmpty()) {
            String module = switch (test.mechanism) {
                case "PLAIN" -> "plain.PlainLoginModule";
                case "OAUTHBEARER" -> "oauthbearer.OAuthBearerLoginModule";
                default -> "scram.ScramLoginModule";
            };
            String login = "org.apache.kafka.common.security.%s required username=\"%s\" password=\"%s\";";
            settings.putAll(Map.of("sasl.mechanism", test.mechanism, "sasl.jaas.config", login.formatted(module, test.name, test.secret)));
        }
        if (test.mechanism.equals("OAUTHBEARER")) {
            settings.put("sasl.login.callback.handler.class", GivenToken.class);
        }
        return settings;
    }

    record Token(String value, String principalName, Set<String> scope, Long startTimeMs, long lifetimeMs) implements OAuthBearerToken {}

    /** Supplies the JAAS option `password` as the token. */
    public static final class GivenToken implements AuthenticateCallbackHandler {
        private Token token;

        @Override
        public void configure(Map<String, ?> configs, String mechanism, List<AppConfigurationEntry> entries) {
            Map<String, ?> options = entries.get(0).getOptions();
            long now = System.currentTimeMillis();
            token = new Token((String) options.get("password"), (String) options.get("username"), Set.of(), now, now + 3_600_000);
        }

        @Override
        public void handle(Callback[] callbacks) throws UnsupportedCallbackException {
            for (Callback callback : callbacks) {
                if (!(callback instanceof OAuthBearerTokenCallback request)) {
                    throw new UnsupportedCallbackException(callback);
                }
                request.token(token);
            }
        }

        @Override
        public void close() {}
    }
}
