import java.io.IOException;
import java.util.Map;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.StaticSessionCredentialsProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.apis.consumer.PushConsumer;
import org.apache.rocketmq.client.apis.producer.Producer;

/** Runs a {@link Load} with RocketMQ's gRPC SDK. With the properties `user` and `password`, it signs and uses TLS. */
final class GrpcLoad implements Load.Client {
    private static final ClientServiceProvider SDK = ClientServiceProvider.loadService();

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
        String user = System.getProperty("user");
        var builder = ClientConfiguration.newBuilder().setEndpoints(load.address()).enableSsl(user != null).setRequestTimeout(Load.SEND_TIMEOUT);
        if (user != null) {
            builder.setCredentialProvider(new StaticSessionCredentialsProvider(user, System.getProperty("password")));
        }
        var configuration = builder.build();
        if (load.hasConsumer()) {
            consumer = SDK.newPushConsumerBuilder().setClientConfiguration(configuration).setConsumerGroup(topic)
                .setSubscriptionExpressions(Map.of(topic, FilterExpression.SUB_ALL))
                .setMessageListener(message -> {
                    meter.addConsumed(message.getBody());
                    return ConsumeResult.SUCCESS;
                })
                .build();
        }
        producer = SDK.newProducerBuilder().setClientConfiguration(configuration).setTopics(topic).build();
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
