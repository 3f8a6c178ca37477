import com.rabbitmq.client.Channel;
import java.util.concurrent.atomic.AtomicLong;

/**
 * Measures an acknowledging consumer on the backlog of a quorum queue. Arguments and output are those of {@link Load}.
 *
 * <p>As in src/nodes/jobs.rs, a round that runs out of jobs is repeated with a larger backlog. But here consuming
 * removes the jobs, so the queue is filled up before each round.
 */
final class RabbitJobs {
    private static final String QUEUE = "Jobs";
    private static final int TRIAL_JOBS_A_SECOND = 7000;
    private static final double HEADROOM = 1.5;
    /** As many as the worker of JetStream has. */
    private static final int PREFETCH = 2000;
    /** One acknowledgement covers this many jobs, which is RabbitMQ's fastest way. */
    private static final int JOBS_PER_ACK = 100;

    private final Load load;
    private final RabbitLoad client;

    private record Round(long jobs, double seconds, double cpu) {}

    public static void main(String[] arguments) throws Exception {
        Thread.setDefaultUncaughtExceptionHandler((thread, error) -> Load.fail(error));
        var load = Load.parse(arguments);
        try (var client = new RabbitLoad(load, QUEUE, new Load.Meter())) {
            new RabbitJobs(load, client).run();
        }
    }

    private RabbitJobs(Load load, RabbitLoad client) {
        this.load = load;
        this.client = client;
    }

    private void run() throws Exception {
        long backlog = jobsFor(TRIAL_JOBS_A_SECOND);
        for (int counted = 0; counted < load.rounds();) {
            Round round = fillAndWork(backlog);
            if (round.jobs() < backlog) {
                Load.printRound(round.jobs(), round.seconds(), round.cpu());
                counted++;
            } else {
                backlog = jobsFor(round.jobs() / round.seconds() * HEADROOM);
            }
        }
    }

    private long jobsFor(double rate) {
        return (long) Math.ceil(rate * load.measured().toSeconds() / JOBS_PER_ACK) * JOBS_PER_ACK;
    }

    private Round fillAndWork(long backlog) throws Exception {
        // Closing the channel returns its unacknowledged jobs to the queue.
        try (Channel worker = client.connect(load.address())) {
            for (long waiting = worker.messageCount(QUEUE); waiting < backlog; waiting++) {
                client.send(new byte[Load.BODY_BYTES]);
            }
            client.awaitConfirms();
            Load.syncDisks();
            return work(worker, backlog);
        }
    }

    private Round work(Channel worker, long backlog) throws Exception {
        var done = new AtomicLong();
        worker.basicQos(PREFETCH);
        double cpuBefore = load.cpuSeconds();
        long start = System.nanoTime(), end = start + load.measured().toNanos();
        worker.basicConsume(QUEUE, /* autoAck= */ false, (consumer, job) -> {
            if (System.nanoTime() < end && done.incrementAndGet() % JOBS_PER_ACK == 0) {
                worker.basicAck(job.getEnvelope().getDeliveryTag(), /* multiple= */ true);
            }
        }, consumer -> {});
        while (done.get() < backlog && System.nanoTime() < end) {
            Thread.sleep(10);
        }
        return new Round(done.get(), (System.nanoTime() - start) / 1e9, load.cpuSeconds() - cpuBefore);
    }
}
