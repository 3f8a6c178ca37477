package minimq.sdk;

import java.time.Duration;
import java.util.Map;
import java.util.concurrent.Callable;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;
import org.apache.rocketmq.client.apis.*;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.SimpleConsumer;
import org.apache.rocketmq.client.apis.producer.Producer;

/**
 * Measures the Java SDK against several proxies in turn: Speed TOPIC MESSAGES ENDPOINT...
 * The topic must exist and be empty at each. The consumer group has the topic's name.
 */
public final class Speed {
    private static final ClientServiceProvider SDK = ClientServiceProvider.loadService();
    private static final int IN_FLIGHT = 256;
    private static final int WARM_UPS = 2;
    private static final int ROUNDS = 5;

    private final Semaphore room = new Semaphore(IN_FLIGHT);
    private final String topic;
    private final Producer producer;
    private final SimpleConsumer consumer;

    private Speed(String topic, String endpoint) throws ClientException {
        this.topic = topic;
        var configuration = ClientConfiguration.newBuilder().setEndpoints(endpoint).enableSsl(false)
            .setRequestTimeout(Duration.ofSeconds(30)).build();
        producer = SDK.newProducerBuilder().setClientConfiguration(configuration).setTopics(topic).build();
        consumer = SDK.newSimpleConsumerBuilder().setClientConfiguration(configuration).setConsumerGroup(topic)
            .setSubscriptionExpressions(Map.of(topic, FilterExpression.SUB_ALL)).setAwaitDuration(Duration.ofSeconds(5)).build();
        // A group begins at the end of its queues, so it must begin before the first send.
        consumer.receive(1, Duration.ofHours(1));
    }

    public static void main(String[] args) {
        try {
            if (args.length < 3) throw new IllegalArgumentException("usage: Speed TOPIC MESSAGES ENDPOINT...");
            int messages = Integer.parseInt(args[1]);
            var clients = new Speed[args.length - 2];
            for (int at = 0; at < clients.length; at++) clients[at] = new Speed(args[0], args[at + 2]);
            for (int round = 1 - WARM_UPS; round <= ROUNDS; round++) {
                for (int at = 0; at < clients.length; at++) {
                    double sends = clients[at].send(messages);
                    double receives = clients[at].receive(messages);
                    if (round > 0) System.out.printf("round %d, %s: %.0f sends/s, %.0f receives/s%n", round, args[at + 2], sends, receives);
                }
            }
        } catch (Exception error) {
            fail(error);
        }
        Runtime.getRuntime().halt(0);
    }

    private double send(int messages) throws Exception {
        var message = SDK.newMessageBuilder().setTopic(topic).setBody(new byte[1024]).build();
        long begun = System.nanoTime();
        for (int sent = 0; sent < messages; sent++) begin(() -> producer.sendAsync(message));
        return rateWhenAnswered(messages, begun);
    }

    private double receive(int messages) throws Exception {
        long begun = System.nanoTime();
        for (int received = 0; received < messages; ) {
            var batch = consumer.receive(32, Duration.ofHours(1));
            if (batch.isEmpty()) throw new IllegalStateException("only " + received + " of " + messages + " messages have come");
            for (var message : batch) begin(() -> consumer.ackAsync(message));
            received += batch.size();
        }
        return rateWhenAnswered(messages, begun);
    }

    private void begin(Callable<CompletableFuture<?>> call) throws Exception {
        room.acquire();
        call.call().whenComplete((result, error) -> {
            if (error != null) fail(error);
            room.release();
        });
    }

    private double rateWhenAnswered(int messages, long begun) throws InterruptedException {
        room.acquire(IN_FLIGHT);
        room.release(IN_FLIGHT);
        return messages * 1e9 / (System.nanoTime() - begun);
    }

    private static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }
}
