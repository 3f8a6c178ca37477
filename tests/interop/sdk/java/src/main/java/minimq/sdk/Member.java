package minimq.sdk;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.alibaba.fastjson.JSONObject;
import java.util.*;
import java.util.concurrent.CopyOnWriteArrayList;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.apis.ClientConfiguration;
import org.apache.rocketmq.client.apis.ClientServiceProvider;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.consumer.FilterExpression;
import org.apache.rocketmq.client.consumer.DefaultLitePullConsumer;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.common.message.MessageExt;

/** A consumer of the 4.9.8 client or of the SDK that keeps the body of each message, and then handles it as `handler` says. */
final class Member {
    final List<String> got = new CopyOnWriteArrayList<>();
    private final AutoCloseable consumer;
    private final String handler;
    private final String tags;

    Member(JSONObject r) throws Exception {
        handler = String.valueOf(r.getString("handler"));
        tags = Objects.requireNonNullElse(r.getString("tags"), "*");
        var topics = r.getJSONArray("topics").toJavaList(String.class);
        consumer = switch (r.getString("kind")) {
            case "push" -> push(r, topics);
            case "poll" -> poll(r, topics);
            case "sdk" -> sdk(r, topics);
            default -> throw new IllegalArgumentException("no such kind: " + r);
        };
    }

    void leave() throws Exception {
        consumer.close();
    }

    private AutoCloseable push(JSONObject r, List<String> topics) throws Exception {
        var push = new DefaultMQPushConsumer(r.getString("group"));
        configure(push, r);
        for (var topic : topics) push.subscribe(topic, tags);
        push.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
            note(messages);
            if (handle(new String(messages.get(0).getBody(), UTF_8))) return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            // Straight to the dead letters, instead of after hours of retries.
            context.setDelayLevelWhenNextConsume(-1);
            return ConsumeConcurrentlyStatus.RECONSUME_LATER;
        });
        push.start();
        return push::shutdown;
    }

    private AutoCloseable poll(JSONObject r, List<String> topics) throws Exception {
        var polled = new DefaultLitePullConsumer(r.getString("group"));
        configure(polled, r);
        polled.setAutoCommitIntervalMillis(r.getLong("commit_ms"));
        for (var topic : topics) polled.subscribe(topic, tags);
        polled.start();
        new Thread(() -> {
            while (polled.isRunning()) note(polled.poll(500));
        }).start();
        return polled::shutdown;
    }

    private AutoCloseable sdk(JSONObject r, List<String> topics) throws Exception {
        Map<String, FilterExpression> subscriptions = new HashMap<>();
        for (var topic : topics) subscriptions.put(topic, new FilterExpression(tags));
        return ClientServiceProvider.loadService().newPushConsumerBuilder()
            .setClientConfiguration(ClientConfiguration.newBuilder().setEndpoints(r.getString("endpoint")).build())
            .setConsumerGroup(r.getString("group")).setSubscriptionExpressions(subscriptions)
            .setMessageListener(message -> {
                var body = UTF_8.decode(message.getBody()).toString();
                got.add(body);
                return handle(body) ? ConsumeResult.SUCCESS : ConsumeResult.FAILURE;
            }).build();
    }

    /** Returns whether the handler has succeeded. */
    private boolean handle(String body) {
        try {
            if (handler.equals("slow")) Thread.sleep(3000);
            if (handler.equals("hung") && body.equals("bad")) Thread.sleep(Long.MAX_VALUE);
        } catch (InterruptedException stopping) {
            return false;
        }
        return !(handler.equals("failing") && body.equals("bad"));
    }

    private static void configure(ClientConfig client, JSONObject r) {
        client.setNamesrvAddr(r.getString("namesrv"));
        client.setInstanceName(r.getString("client"));
        client.setPersistConsumerOffsetInterval(r.getIntValue("commit_ms"));
    }

    private void note(List<MessageExt> messages) {
        for (var message : messages) got.add(new String(message.getBody(), UTF_8));
    }
}
