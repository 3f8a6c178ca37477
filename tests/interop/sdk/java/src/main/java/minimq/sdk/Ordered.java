package minimq.sdk;

import static java.nio.charset.StandardCharsets.UTF_8;

import java.io.PrintStream;
import java.time.Duration;
import java.util.Map;
import org.apache.rocketmq.client.apis.*;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.client.producer.selector.SelectMessageQueueByHash;
import org.apache.rocketmq.common.message.Message;

/**
 * Ordered load as that of `minimq-bench ordered`: `Ordered stock NAMESRV TOPIC` with the 4.9.8 client, or `Ordered sdk PROXY TOPIC`.
 * Both fetch their routes as seldom as they do by default.
 */
public final class Ordered {
    private static final int KEYS = 24;
    /** The default of 3 s is too short on a busy machine. */
    private static final int TIMEOUT_MS = 20_000;
    private static final PrintStream OUT = System.out;
    private static volatile boolean inputHasEnded;

    private interface Sender {
        /** Returns only if the message is confirmed. */
        void send(String key, byte[] body) throws Exception;
    }

    public static void main(String[] args) throws Exception {
        System.setOut(System.err);
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
        var sender = args[0].equals("stock") ? stock(args[1], args[2]) : sdk(args[1], args[2]);
        new Thread(() -> inputHasEnded = !new java.util.Scanner(System.in).hasNext()).start();
        for (long count = 0; !inputHasEnded; count++) {
            var key = args[0] + "-" + count % KEYS;
            var body = key + " " + count / KEYS;
            while (!isSent(sender, key, body)) Thread.sleep(200);
            OUT.println("sent " + body);
            Thread.sleep(20);
        }
        OUT.println("done");
        Thread.currentThread().join();
    }

    private static boolean isSent(Sender sender, String key, String body) {
        try {
            sender.send(key, body.getBytes(UTF_8));
            return true;
        } catch (Exception error) {
            System.err.println(body + ": " + error);
            return false;
        }
    }

    private static Sender stock(String namesrv, String topic) throws Exception {
        var consumer = new DefaultMQPushConsumer("stock");
        consumer.setNamesrvAddr(namesrv);
        consumer.setMqClientApiTimeout(TIMEOUT_MS);
        consumer.subscribe(topic, "*");
        consumer.registerMessageListener((MessageListenerOrderly) (batch, context) -> {
            batch.forEach(message -> OUT.println("got " + new String(message.getBody(), UTF_8)));
            return ConsumeOrderlyStatus.SUCCESS;
        });
        consumer.start();
        var producer = new DefaultMQProducer("stock");
        producer.setNamesrvAddr(namesrv);
        producer.setMqClientApiTimeout(TIMEOUT_MS);
        producer.setSendMsgTimeout(TIMEOUT_MS);
        producer.start();
        return (key, body) -> {
            var message = new Message(topic, body);
            // The SDK's group keeps the order within a message group.
            message.putUserProperty("__SHARDINGKEY", key);
            var status = producer.send(message, new SelectMessageQueueByHash(), key).getSendStatus();
            if (status != SendStatus.SEND_OK) throw new IllegalStateException(status.name());
        };
    }

    private static Sender sdk(String endpoint, String topic) throws Exception {
        var sdk = ClientServiceProvider.loadService();
        var configuration = ClientConfiguration.newBuilder().setEndpoints(endpoint).enableSsl(false)
            .setRequestTimeout(Duration.ofMillis(TIMEOUT_MS)).build();
        sdk.newPushConsumerBuilder().setClientConfiguration(configuration).setConsumerGroup("sdk")
            .setSubscriptionExpressions(Map.of(topic, FilterExpression.SUB_ALL))
            .setMessageListener(message -> {
                OUT.println("got " + UTF_8.decode(message.getBody()));
                return ConsumeResult.SUCCESS;
            })
            .build();
        var producer = sdk.newProducerBuilder().setClientConfiguration(configuration).setTopics(topic).build();
        return (key, body) -> producer.send(sdk.newMessageBuilder().setTopic(topic).setMessageGroup(key).setBody(body).build());
    }
}
