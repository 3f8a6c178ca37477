package minimq.sdk;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.time.Duration;
import java.util.Scanner;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.Semaphore;
import java.util.concurrent.atomic.AtomicLong;
import org.apache.rocketmq.client.apis.*;
import org.apache.rocketmq.client.apis.producer.Producer;

/** Sends numbered messages with the Java SDK. Arguments, input and output are those of `minimq-bench numbered`, with a proxy's address. */
public final class Numbered {
    private static final ClientServiceProvider SDK = ClientServiceProvider.loadService();

    public static void main(String[] args) {
        try {
            run(args[0], args[1], args[2], Long.parseLong(args[3]), Integer.parseInt(args[4]));
        } catch (Exception error) {
            fail(error);
        }
        Runtime.getRuntime().halt(0);
    }

    private static void run(String endpoint, String topic, String controlTopic, long controlEvery, int inFlight) throws Exception {
        var out = System.out;
        System.setOut(System.err);
        var configuration = ClientConfiguration.newBuilder().setEndpoints(endpoint).enableSsl(false).setRequestTimeout(Duration.ofSeconds(30));
        var producer = SDK.newProducerBuilder().setClientConfiguration(configuration.build()).setTopics(topic, controlTopic)
            .setMaxAttempts(1000).build();
        var room = new Semaphore(inFlight);
        var confirmed = new AtomicLong();
        for (var input = new Scanner(System.in); input.hasNextLong(); ) {
            long first = confirmed.get();
            long end = input.nextLong();
            for (long number = first; number < end; number++) {
                room.acquire();
                var sent = send(producer, topic, number);
                if (number % controlEvery == 0) sent = CompletableFuture.allOf(sent, send(producer, controlTopic, number));
                sent.whenComplete((receipt, error) -> {
                    if (error != null) fail(error);
                    if (confirmed.getAndIncrement() == first + (end - first) / 4) out.println("busy");
                    room.release();
                });
            }
            room.acquire(inFlight);
            room.release(inFlight);
            out.println("done");
        }
    }

    private static CompletableFuture<?> send(Producer producer, String topic, long number) {
        return producer.sendAsync(SDK.newMessageBuilder().setTopic(topic).setBody(("java " + number).getBytes(UTF_8)).build());
    }

    private static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }
}
