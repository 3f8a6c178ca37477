import com.rabbitmq.client.Address;
import com.rabbitmq.client.Channel;
import com.rabbitmq.client.Connection;
import com.rabbitmq.client.ConnectionFactory;
import com.rabbitmq.client.MessageProperties;
import java.io.IOException;
import java.util.ArrayList;
import java.util.List;
import java.util.Map;
import java.util.NavigableSet;
import java.util.concurrent.ConcurrentSkipListSet;
import java.util.concurrent.TimeoutException;

/** Runs a {@link Load} on a quorum queue of RabbitMQ, with publisher confirms. */
final class RabbitLoad implements Load.Client {
    private final String queue;
    private final Load.Window window;
    private final Channel producer;
    private final List<Connection> connections = new ArrayList<>();
    private final NavigableSet<Long> unconfirmed = new ConcurrentSkipListSet<>();

    public static void main(String[] arguments) throws Exception {
        Load.parse(arguments).run(RabbitLoad::new);
    }

    RabbitLoad(Load load, String queue, Load.Meter meter) throws IOException, TimeoutException {
        this.queue = queue;
        window = new Load.Window(load, meter);
        producer = connect(load.address());
        // The leader is on the server of the clients, so that no message needs forwarding.
        Map<String, Object> settings =
            Map.of("x-queue-type", "quorum", "x-quorum-initial-group-size", load.servers().size(), "x-queue-leader-locator", "client-local");
        producer.queueDeclare(queue, /* durable= */ true, /* exclusive= */ false, /* autoDelete= */ false, settings);
        producer.confirmSelect();
        producer.addConfirmListener(this::confirm, (tag, multiple) -> Load.fail(new IOException("RabbitMQ has refused message " + tag)));
        if (load.hasConsumer()) {
            // Like the consumers of the other systems, this one sends no acknowledgements.
            connect(load.address()).basicConsume(queue, /* autoAck= */ true, (tag, message) -> meter.addConsumed(message.getBody()), tag -> {});
        }
    }

    /** The connection closes with this client. */
    Channel connect(String address) throws IOException, TimeoutException {
        var factory = new ConnectionFactory();
        factory.setAutomaticRecoveryEnabled(false);
        var connection = factory.newConnection(Address.parseAddresses(address));
        connections.add(connection);
        return connection.createChannel();
    }

    @Override
    public void send(byte[] body) throws IOException, InterruptedException, TimeoutException {
        window.enter();
        unconfirmed.add(producer.getNextPublishSeqNo());
        producer.basicPublish("", queue, MessageProperties.MINIMAL_PERSISTENT_BASIC, body);
    }

    void awaitConfirms() throws InterruptedException, TimeoutException {
        producer.waitForConfirms(Load.SEND_TIMEOUT.toMillis());
    }

    private void confirm(long tag, boolean includesEarlier) {
        var confirmed = unconfirmed.subSet(includesEarlier ? 0 : tag, tag + 1);
        int messages = confirmed.size();
        confirmed.clear();
        window.confirm(messages);
    }

    @Override
    public void close() throws IOException {
        // Deleting the queue refuses the messages that are still in flight.
        producer.clearConfirmListeners();
        producer.queueDelete(queue);
        for (var connection : connections) {
            connection.close();
        }
    }
}
