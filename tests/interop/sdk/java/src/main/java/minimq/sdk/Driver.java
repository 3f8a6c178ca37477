package minimq.sdk;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.alibaba.fastjson.JSON;
import com.alibaba.fastjson.JSONObject;
import java.io.*;
import java.time.Duration;
import java.util.*;
import java.util.concurrent.*;
import org.apache.rocketmq.client.apis.*;
import org.apache.rocketmq.client.apis.consumer.*;
import org.apache.rocketmq.client.apis.message.*;
import org.apache.rocketmq.client.apis.producer.*;

/** Makes the calls of the Java SDK that the cases ask for; harness.py describes the requests. */
public final class Driver {
    private static final ClientServiceProvider SDK = ClientServiceProvider.loadService();
    private static final Map<String, Object> objects = new ConcurrentHashMap<>();
    private static final Map<String, BlockingQueue<JSONObject>> inboxes = new ConcurrentHashMap<>();

    public static void main(String[] args) throws IOException {
        var out = new PrintStream(System.out, true, UTF_8);
        System.setOut(System.err);
        var threads = Executors.newCachedThreadPool();
        new BufferedReader(new InputStreamReader(System.in, UTF_8)).lines().map(JSON::parseObject)
            .forEach(request -> threads.execute(() -> out.println(respond(request))));
        Runtime.getRuntime().halt(0);
    }

    private static JSONObject respond(JSONObject request) {
        var response = new JSONObject().fluentPut("request", request.get("request"));
        try {
            return response.fluentPut("result", run(request));
        } catch (Throwable error) {
            var causes = new StringJoiner(": ");
            for (var cause = error; cause != null; cause = cause.getCause()) causes.add(cause.toString());
            return response.fluentPut("error", causes.toString());
        }
    }

    private static Object run(JSONObject r) throws Exception {
        String name = r.getString("client"), topic = r.getString("topic");
        switch (r.getString("call")) {
            case "producer" -> objects.put(name, SDK.newProducerBuilder().setClientConfiguration(configuration(r)).setTopics(topic)
                .setTransactionChecker(m -> ask(name, m) ? TransactionResolution.COMMIT : TransactionResolution.ROLLBACK).build());
            case "simple" -> objects.put(name, SDK.newSimpleConsumerBuilder().setClientConfiguration(configuration(r))
                .setConsumerGroup(r.getString("group")).setSubscriptionExpressions(subscription(r))
                .setAwaitDuration(Duration.ofSeconds(20)).build());
            case "push" -> objects.put(name, SDK.newPushConsumerBuilder().setClientConfiguration(configuration(r))
                .setConsumerGroup(r.getString("group")).setSubscriptionExpressions(subscription(r))
                .setMessageListener(m -> ask(name, m) ? ConsumeResult.SUCCESS : ConsumeResult.FAILURE).build());
            case "send" -> {
                return send(kept(name), r);
            }
            case "commit" -> Driver.<Transaction>kept(r.getString("handle")).commit();
            case "rollback" -> Driver.<Transaction>kept(r.getString("handle")).rollback();
            case "recall" -> {
                return Driver.<Producer>kept(name).recallMessage(topic, r.getString("handle")).getMessageId().toString();
            }
            case "receive" -> {
                return Driver.<SimpleConsumer>kept(name).receive(32, seconds(r)).stream().map(m -> fields(m, keep(m))).toList();
            }
            case "ack" -> Driver.<SimpleConsumer>kept(name).ack(kept(r.getString("handle")));
            case "change" -> Driver.<SimpleConsumer>kept(name).changeInvisibleDuration(kept(r.getString("handle")), seconds(r));
            case "next" -> {
                return Optional.ofNullable(inbox(name).poll(1, TimeUnit.SECONDS)).stream().toList();
            }
            case "answer" -> Driver.<CompletableFuture<Boolean>>kept(r.getString("handle")).complete(r.getBoolean("success"));
            case "close" -> Driver.<Closeable>kept(name).close();
            case "join" -> objects.put(name, new Member(r));
            case "got" -> {
                return List.copyOf(Driver.<Member>kept(name).got);
            }
            case "leave" -> Driver.<Member>kept(name).leave();
            case "classic-send" -> {
                return Classic.send(r);
            }
            case "classic-read" -> {
                return Classic.read(r);
            }
            default -> throw new IllegalArgumentException("no such call: " + r);
        }
        return null;
    }

    private static ClientConfiguration configuration(JSONObject r) {
        var builder = ClientConfiguration.newBuilder().setEndpoints(r.getString("endpoint"));
        if (r.containsKey("namespace")) builder.setNamespace(r.getString("namespace"));
        if (r.containsKey("key")) builder.setCredentialProvider(new StaticSessionCredentialsProvider(r.getString("key"), r.getString("secret")));
        return builder.build();
    }

    private static Map<String, FilterExpression> subscription(JSONObject r) {
        return Map.of(r.getString("topic"), r.containsKey("sql")
            ? new FilterExpression(r.getString("sql"), FilterExpressionType.SQL92)
            : new FilterExpression((String) r.getOrDefault("tags", "*"), FilterExpressionType.TAG));
    }

    private static JSONObject send(Producer producer, JSONObject r) throws ClientException {
        var message = SDK.newMessageBuilder().setTopic(r.getString("topic")).setBody(r.getString("body").getBytes(UTF_8));
        if (r.containsKey("tag")) message.setTag(r.getString("tag"));
        if (r.containsKey("keys")) message.setKeys(r.getObject("keys", String[].class));
        if (r.containsKey("properties")) r.getJSONObject("properties").forEach((key, value) -> message.addProperty(key, (String) value));
        if (r.containsKey("message_group")) message.setMessageGroup(r.getString("message_group"));
        if (r.containsKey("priority")) message.setPriority(r.getIntValue("priority"));
        if (r.containsKey("due")) message.setDeliveryTimestamp(r.getLong("due"));
        var transaction = r.getBooleanValue("transaction") ? producer.beginTransaction() : null;
        var receipt = transaction == null ? producer.send(message.build()) : producer.send(message.build(), transaction);
        return new JSONObject().fluentPut("id", receipt.getMessageId().toString())
            .fluentPut("handle", transaction == null ? receipt.getRecallHandle() : keep(transaction));
    }

    private static JSONObject fields(MessageView m, String handle) {
        return new JSONObject().fluentPut("handle", handle).fluentPut("id", m.getMessageId().toString()).fluentPut("topic", m.getTopic())
            .fluentPut("body", UTF_8.decode(m.getBody()).toString()).fluentPut("tag", m.getTag().orElse("")).fluentPut("keys", m.getKeys())
            .fluentPut("properties", m.getProperties()).fluentPut("message_group", m.getMessageGroup().orElse(""))
            .fluentPut("due", m.getDeliveryTimestamp().orElse(0L)).fluentPut("born", m.getBornTimestamp())
            .fluentPut("born_host", m.getBornHost()).fluentPut("attempt", m.getDeliveryAttempt());
    }

    private static boolean ask(String client, MessageView message) {
        var answer = new CompletableFuture<Boolean>();
        inbox(client).add(fields(message, keep(answer)));
        return answer.join();
    }

    private static Duration seconds(JSONObject r) {
        return Duration.ofSeconds(r.getLong("seconds"));
    }

    private static BlockingQueue<JSONObject> inbox(String client) {
        return inboxes.computeIfAbsent(client, name -> new LinkedBlockingQueue<>());
    }

    private static String keep(Object object) {
        String handle = UUID.randomUUID().toString();
        objects.put(handle, object);
        return handle;
    }

    @SuppressWarnings("unchecked")
    private static <T> T kept(String handle) {
        return (T) objects.get(handle);
    }
}
