import java.io.BufferedReader;
import java.io.Closeable;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.ByteBuffer;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.Locale;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.IntStream;

/**
 * Performs the tasks of `minimq-bench features`, which does the measuring.
 *
 * <p>Each line of the input is a task: FEATURE TOPIC GROUP SENDERS MESSAGES MILLIS TIMER_MILLIS BODY_BYTES BODIES_FILE.
 * The answer is `ready`, then numbers of further messages that were confirmed or consumed, and then `done`. Sends end
 * after MESSAGES or MILLIS, and a consumer at the next line of the input.
 */
final class Features {
    private static final Duration REPORT_INTERVAL = Duration.ofMillis(5);

    enum Feature {
        SEND, ORDERED_SEND, TRANSACTION, TIMER, PULL, RECEIVE, ORDERED_CONSUME, FILTER, DEAD_LETTER;

        boolean sends() {
            return List.of(SEND, ORDERED_SEND, TRANSACTION, TIMER).contains(this);
        }
    }

    interface Client {
        Sender startProducer(Task task) throws Exception;

        /** The consumer passes each body to {@link Task#record}. */
        Closeable startConsumer(Task task) throws Exception;
    }

    interface Sender extends Closeable {
        /** Returns when the message is confirmed. Only an ordered send uses the message group. */
        void send(String messageGroup, byte[] body) throws Exception;
    }

    /** The layout is that of src/bodies.rs. */
    record Bodies(byte[] all, int size) {
        private static final int FIRST_NUMBER = 100_000, NUMBER_AT = 10, DIGITS = 6, BUCKETS = 10;

        byte[] get(long number) {
            int start = (int) (number * size % all.length);
            return Arrays.copyOfRange(all, start, start + size);
        }

        int bucketOf(ByteBuffer body) {
            var digits = StandardCharsets.US_ASCII.decode(body.slice(NUMBER_AT, DIGITS));
            int index = Integer.parseInt(digits.toString()) - FIRST_NUMBER;
            if (!ByteBuffer.wrap(all, index * size, size).equals(body)) {
                Load.fail(new IOException("a body has arrived that was not sent"));
            }
            return index % BUCKETS;
        }
    }

    record Task(
        Feature feature, String topic, String group, int senders, long messages, Duration time, Duration timerDelay,
        Bodies bodies, AtomicLong unreported
    ) {
        static Task parse(String line) throws IOException {
            String[] words = line.split(" ", 9);
            return new Task(
                Feature.valueOf(words[0].replace('-', '_').toUpperCase(Locale.ROOT)), words[1], words[2],
                Integer.parseInt(words[3]), Long.parseLong(words[4]),
                Duration.ofMillis(Long.parseLong(words[5])), Duration.ofMillis(Long.parseLong(words[6])),
                new Bodies(Files.readAllBytes(Path.of(words[8])), Integer.parseInt(words[7])), new AtomicLong());
        }

        long dueMillis() {
            return System.currentTimeMillis() + timerDelay.toMillis();
        }

        void record(ByteBuffer body) {
            if (bodies.bucketOf(body) != 0 && feature == Feature.FILTER) {
                Load.fail(new IOException("the filter has kept a wrong message"));
            }
            unreported.incrementAndGet();
        }

        private void report() {
            System.out.println(unreported.getAndSet(0));
        }
    }

    private Features() {}

    static void serve(Client client) throws Exception {
        var input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
        try {
            String line = input.readLine();
            while (line != null) {
                var task = Task.parse(line);
                if (task.feature().sends()) {
                    // The classic client does not wait for its commits. So a producer stays until the next task.
                    try (Sender sender = client.startProducer(task)) {
                        send(sender, task);
                        line = input.readLine();
                    }
                } else {
                    consume(client, task, input);
                    line = input.readLine();
                }
            }
        } catch (Exception error) {
            Load.fail(error);
        }
        // RocketMQ's clients leave threads behind.
        System.exit(0);
    }

    private static void send(Sender sender, Task task) throws Exception {
        // The first send also connects, which is not timed.
        sender.send("customer-0", task.bodies().get(0));
        task.unreported().incrementAndGet();
        System.out.println("ready");
        long end = System.nanoTime() + task.time().toNanos();
        var claimed = new AtomicLong(1);
        var threads = IntStream.range(0, task.senders())
            .mapToObj(index -> new Thread(() -> sendUntil(end, claimed, sender, "customer-" + index, task)))
            .toList();
        threads.forEach(Thread::start);
        for (Thread thread : threads) {
            thread.join();
        }
        task.report();
        System.out.println("done");
    }

    private static void sendUntil(long end, AtomicLong claimed, Sender sender, String messageGroup, Task task) {
        try {
            long number = claimed.getAndIncrement();
            while (number < task.messages() && System.nanoTime() < end) {
                sender.send(messageGroup, task.bodies().get(number));
                task.unreported().incrementAndGet();
                number = claimed.getAndIncrement();
            }
        } catch (Exception error) {
            Load.fail(error);
        }
    }

    private static void consume(Client client, Task task, BufferedReader input) throws Exception {
        Closeable consumer = client.startConsumer(task);
        System.out.println("ready");
        while (!input.ready()) {
            task.report();
            Thread.sleep(REPORT_INTERVAL.toMillis());
        }
        input.readLine();
        // The SDK waits for its open long polls, which would take longer than the task.
        new Thread(() -> close(consumer)).start();
        System.out.println("done");
    }

    private static void close(Closeable consumer) {
        try {
            consumer.close();
        } catch (IOException error) {
            Load.fail(error);
        }
    }
}
