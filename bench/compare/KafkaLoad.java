import java.time.Duration;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.stream.IntStream;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.admin.NewTopic;
import org.apache.kafka.clients.consumer.KafkaConsumer;
import org.apache.kafka.clients.producer.KafkaProducer;
import org.apache.kafka.clients.producer.ProducerRecord;
import org.apache.kafka.common.TopicPartition;
import org.apache.kafka.common.serialization.ByteArrayDeserializer;
import org.apache.kafka.common.serialization.ByteArraySerializer;

/** Runs a {@link Load} on Kafka, whose own tools cannot measure a latency from end to end at a fixed rate. */
final class KafkaLoad implements Load.Client {
    private final String topic;
    private final Load.Meter meter;
    private final Admin admin;
    private final KafkaProducer<byte[], byte[]> producer;
    private volatile boolean isClosed;

    public static void main(String[] arguments) throws Exception {
        Load.parse(arguments).run(KafkaLoad::new);
    }

    private KafkaLoad(Load load, String topic, Load.Meter meter) throws Exception {
        this.topic = topic;
        this.meter = meter;
        // As many as mini-MQ has queues under the same load.
        int partitions = load.hasConsumer() ? 4 : 8;
        admin = Admin.create(Map.of("bootstrap.servers", load.address()));
        admin.createTopics(List.of(new NewTopic(topic, Optional.of(partitions), Optional.empty()))).all().get();
        // Confluent's tutorial on throughput advises these batches. Where latency counts, linger.ms keeps its default.
        int lingerMs = load.hasConsumer() ? 5 : 10;
        Map<String, Object> settings = Map.of("bootstrap.servers", load.address(), "acks", "all", "batch.size", 200_000, "linger.ms", lingerMs);
        producer = new KafkaProducer<>(settings, new ByteArraySerializer(), new ByteArraySerializer());
        // The replicas of a new partition need a moment to find their leader, which must not use up the warm-up.
        for (int partition = 0; partition < partitions; partition++) {
            producer.send(new ProducerRecord<>(topic, partition, null, new byte[0])).get();
        }
        if (load.hasConsumer()) {
            new Thread(() -> consume(load.address(), partitions)).start();
        }
    }

    @Override
    public void send(byte[] body) {
        producer.send(new ProducerRecord<>(topic, body), (stored, error) -> {
            if (error != null) {
                Load.fail(error);
            }
            meter.addConfirmed(1);
        });
    }

    private void consume(String address, int partitions) {
        Map<String, Object> settings = Map.of("bootstrap.servers", address, "auto.offset.reset", "latest", "allow.auto.create.topics", false);
        try (var consumer = new KafkaConsumer<>(settings, new ByteArrayDeserializer(), new ByteArrayDeserializer())) {
            consumer.assign(IntStream.range(0, partitions).mapToObj(partition -> new TopicPartition(topic, partition)).toList());
            while (!isClosed) {
                consumer.poll(Duration.ofMillis(100)).forEach(record -> meter.addConsumed(record.value()));
            }
        }
    }

    @Override
    public void close() {
        isClosed = true;
        producer.close();
        admin.deleteTopics(List.of(topic)).all().toCompletionStage().toCompletableFuture().join();
        admin.close();
    }
}
