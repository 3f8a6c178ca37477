import java.io.Closeable;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.time.Duration;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.Semaphore;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.concurrent.locks.LockSupport;
import java.util.stream.LongStream;

/**
 * The loads of replicas.py for systems with a Java client. Prints a line with the JSON of minimq-bench for each round.
 *
 * <p>Arguments: ADDRESS RATE ROUNDS JIT_SECONDS WARM_UP_SECONDS SECONDS SERVER_PID... The rate 0 means as fast as
 * possible, without a consumer. Round 0 is an extra one of JIT_SECONDS, in which the JVMs compile their code.
 */
record Load(
    String address, int rate, int rounds, Duration jit, Duration warmUp, Duration measured, List<ProcessHandle> servers
) {
    static final Duration SEND_TIMEOUT = Duration.ofMinutes(1);
    static final int BODY_BYTES = 1024;
    /** A producer that has just started cannot keep its schedule. That backlog must not count as latency later. */
    private static final Duration MAX_WARM_UP_LAG = Duration.ofMillis(10);

    /** The producer of an empty topic or queue, and its consumer if the load has one. */
    interface Client extends Closeable {
        /** Blocks only while too many messages are unconfirmed. */
        void send(byte[] body) throws Exception;
    }

    interface ClientFactory {
        Client open(Load load, String name, Meter meter) throws Exception;
    }

    /** Counts what the threads of a client report. */
    static final class Meter {
        private long confirmed;
        private LongStream.Builder latencies = LongStream.builder();

        synchronized void addConfirmed(int messages) {
            confirmed += messages;
        }

        void addConsumed(byte[] body) {
            addConsumed(ByteBuffer.wrap(body));
        }

        synchronized void addConsumed(ByteBuffer body) {
            latencies.add(System.nanoTime() - body.getLong());
        }

        private synchronized Counts takeCounts() {
            var counts = new Counts(confirmed, latencies.build());
            confirmed = 0;
            latencies = LongStream.builder();
            return counts;
        }
    }

    /** Limits the unconfirmed messages as minimq-bench does for mini-MQ and NATS. */
    static final class Window {
        private static final int IN_FLIGHT = 256, IN_FLIGHT_AT_RATE = 4096;

        private final int size;
        private final Semaphore room;
        private final Meter meter;

        Window(Load load, Meter meter) {
            size = load.hasConsumer() ? IN_FLIGHT_AT_RATE : IN_FLIGHT;
            room = new Semaphore(size);
            this.meter = meter;
        }

        void enter() throws InterruptedException, TimeoutException {
            if (!room.tryAcquire(SEND_TIMEOUT.toSeconds(), TimeUnit.SECONDS)) {
                throw new TimeoutException("no message was confirmed within " + SEND_TIMEOUT);
            }
        }

        void confirm(int messages) {
            meter.addConfirmed(messages);
            room.release(messages);
        }

        void awaitAll() {
            room.acquireUninterruptibly(size);
        }
    }

    private record Counts(long confirmed, LongStream latencyNanos) {}

    static Load parse(String[] arguments) {
        int[] numbers = Arrays.stream(arguments).skip(1).mapToInt(Integer::parseInt).toArray();
        var servers = Arrays.stream(numbers).skip(5).mapToObj(pid -> ProcessHandle.of(pid).orElseThrow()).toList();
        return new Load(
            arguments[0], numbers[0], numbers[1],
            Duration.ofSeconds(numbers[2]), Duration.ofSeconds(numbers[3]), Duration.ofSeconds(numbers[4]), servers);
    }

    static void fail(Throwable error) {
        error.printStackTrace();
        Runtime.getRuntime().halt(1);
    }

    boolean hasConsumer() {
        return rate > 0;
    }

    void run(ClientFactory clients) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> fail(error));
        for (int round = 0; round <= rounds; round++) {
            syncDisks();
            var meter = new Meter();
            try (var client = clients.open(this, "Bench-" + rate + "-" + round, meter)) {
                if (hasConsumer()) {
                    awaitConsumer(client, meter);
                }
                produce(client, round == 0 ? jit : warmUp, MAX_WARM_UP_LAG);
                if (round > 0) {
                    measure(client, meter);
                }
            }
        }
        // RocketMQ's clients leave threads behind.
        System.exit(0);
    }

    /** No round pays for writing the pages of what came before it. */
    static void syncDisks() throws IOException, InterruptedException {
        new ProcessBuilder("sync").start().waitFor();
    }

    /** RocketMQ's classic consumer may get its queues only at its first periodic rebalance, after 20 s. */
    private void awaitConsumer(Client client, Meter meter) throws Exception {
        long deadline = System.nanoTime() + SEND_TIMEOUT.toNanos();
        while (meter.takeCounts().latencyNanos().findAny().isEmpty()) {
            if (System.nanoTime() > deadline) {
                throw new TimeoutException("the consumer has got no message within " + SEND_TIMEOUT);
            }
            client.send(new byte[BODY_BYTES]);
            Thread.sleep(100);
        }
    }

    private void measure(Client client, Meter meter) throws Exception {
        double cpuBefore = cpuSeconds();
        meter.takeCounts();
        long start = System.nanoTime();
        produce(client, measured, measured);
        Counts counts = meter.takeCounts();
        double seconds = (System.nanoTime() - start) / 1e9;
        double cpu = cpuSeconds() - cpuBefore;

        long[] latencies = counts.latencyNanos().sorted().toArray();
        printRound(hasConsumer() ? latencies.length : counts.confirmed(), seconds, cpu, latencies);
    }

    static void printRound(long messages, double seconds, double cpu, long... latencies) {
        if (messages == 0) {
            fail(new IllegalStateException("no message was counted in a round"));
        }
        System.out.printf(
            "{\"failures\":0,\"rate\":%s,\"server\":{\"cpu_s_per_million\":%s},\"latency\":{\"p50_us\":%s,\"p99_us\":%s,\"p99.9_us\":%s}}%n",
            messages / seconds, cpu * 1e6 / messages, micros(latencies, 0.5), micros(latencies, 0.99), micros(latencies, 0.999));
    }

    /** Each body begins with its scheduled send time. Messages that are more than maxLag overdue are skipped. */
    private void produce(Client client, Duration time, Duration maxLag) throws Exception {
        long interval = rate == 0 ? 0 : 1_000_000_000L / rate;
        long end = System.nanoTime() + time.toNanos();
        for (long scheduled = System.nanoTime(); System.nanoTime() < end; scheduled += interval) {
            scheduled = Math.max(scheduled, System.nanoTime() - maxLag.toNanos());
            while (System.nanoTime() < scheduled) {
                LockSupport.parkNanos(scheduled - System.nanoTime());
            }
            client.send(ByteBuffer.allocate(BODY_BYTES).putLong(scheduled).array());
        }
    }

    double cpuSeconds() {
        return servers.stream().mapToLong(server -> server.info().totalCpuDuration().orElseThrow().toMillis()).sum() / 1e3;
    }

    private static long micros(long[] sorted, double share) {
        return sorted.length == 0 ? 0 : sorted[(int) (sorted.length * share)] / 1000;
    }
}
