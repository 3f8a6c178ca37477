import java.io.IOException;
import org.apache.rocketmq.acl.common.AclClientRPCHook;
import org.apache.rocketmq.acl.common.SessionCredentials;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendCallback;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.Message;

/** Runs a {@link Load} with RocketMQ's classic client. With the properties `user` and `password`, it signs and uses TLS. */
final class ClassicLoad implements Load.Client, SendCallback {
    private final String topic;
    private final Load.Window window;
    private final DefaultMQProducer producer;
    private final DefaultMQPushConsumer consumer;

    public static void main(String[] arguments) throws Exception {
        Load.parse(arguments).run(ClassicLoad::new);
    }

    private ClassicLoad(Load load, String topic, Load.Meter meter) throws MQClientException {
        this.topic = topic;
        window = new Load.Window(load, meter);
        consumer = consumer(load.address(), topic, topic);
        if (load.hasConsumer()) {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                messages.forEach(message -> meter.addConsumed(message.getBody()));
                return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
            consumer.start();
        }
        producer = new DefaultMQProducer(topic, signer());
        configure(producer, load.address());
        producer.start();
    }

    /** Null without a user. */
    static AclClientRPCHook signer() {
        String user = System.getProperty("user");
        return user == null ? null : new AclClientRPCHook(new SessionCredentials(user, System.getProperty("password")));
    }

    static void configure(DefaultMQProducer producer, String address) {
        producer.setNamesrvAddr(address);
        producer.setUseTLS(signer() != null);
        producer.setSendMsgTimeout((int) Load.SEND_TIMEOUT.toMillis());
    }

    static DefaultMQPushConsumer consumer(String address, String topic, String group) throws MQClientException {
        var consumer = new DefaultMQPushConsumer(group, signer());
        consumer.setNamesrvAddr(address);
        consumer.setUseTLS(signer() != null);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(topic, "*");
        return consumer;
    }

    @Override
    public void send(byte[] body) throws Exception {
        window.enter();
        producer.send(new Message(topic, body), this);
    }

    @Override
    public void onSuccess(SendResult result) {
        if (result.getSendStatus() != SendStatus.SEND_OK) {
            Load.fail(new IOException("a message is not replicated: " + result));
        }
        window.confirm(1);
    }

    @Override
    public void onException(Throwable error) {
        Load.fail(error);
    }

    @Override
    public void close() {
        window.awaitAll();
        producer.shutdown();
        consumer.shutdown();
    }
}
