import java.io.IOException;
import java.util.Map;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.StaticSessionCredentialsProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.MessageListener;
import org.apache.rocketmq.client.apis.consumer.PushConsumer;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.ProducerBuilder;

/** Runs a {@link Load} with RocketMQ's gRPC SDK. With the properties `user` and `password`, it signs and uses TLS. */
final class GrpcLoad implements Load.Client {
    static final ClientServiceProvider SDK = ClientServiceProvider.loadService();

    private final String topic;
    private final Load.Window window;
    private final Producer producer;
    private PushConsumer consumer;

    public static void main(String[] arguments) throws Exception {
        Load.parse(arguments).run(GrpcLoad::new);
    }

    private GrpcLoad(Load load, String topic, Load.Meter meter) throws ClientException {
        this.topic = topic;
        window = new Load.Window(load, meter);
        if (load.hasConsumer()) {
            consumer = startConsumer(load.address(), topic, topic, message -> {
                meter.addConsumed(message.getBody());
                return ConsumeResult.SUCCESS;
            });
        }
        producer = producer(load.address(), topic).build();
    }

    static ProducerBuilder producer(String address, String topic) {
        return SDK.newProducerBuilder().setClientConfiguration(configuration(address)).setTopics(topic);
    }

    static PushConsumer startConsumer(String address, String topic, String group, MessageListener listener)
        throws ClientException {
        return SDK.newPushConsumerBuilder().setClientConfiguration(configuration(address)).setConsumerGroup(group)
            .setSubscriptionExpressions(Map.of(topic, FilterExpression.SUB_ALL))
            .setMessageListener(listener)
            .build();
    }

    private static ClientConfiguration configuration(String address) {
        String user = System.getProperty("user");
        var builder = ClientConfiguration.newBuilder().setEndpoints(address).enableSsl(user != null);
        if (user != null) {
            builder.setCredentialProvider(new StaticSessionCredentialsProvider(user, System.getProperty("password")));
        }
        return builder.setRequestTimeout(Load.SEND_TIMEOUT).build();
    }

    @Override
    public void send(byte[] body) throws Exception {
        window.enter();
        producer.sendAsync(SDK.newMessageBuilder().setTopic(topic).setBody(body).build()).whenComplete((receipt, error) -> {
            if (error != null) {
                Load.fail(error);
            }
            window.confirm(1);
        });
    }

    @Override
    public void close() throws IOException {
        window.awaitAll();
        producer.close();
        if (consumer != null) {
            consumer.close();
        }
    }
}
