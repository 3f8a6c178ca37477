package minimq.sdk;

import static java.nio.charset.StandardCharsets.UTF_8;

import com.alibaba.fastjson.JSONObject;
import java.util.*;
import org.apache.rocketmq.client.consumer.DefaultMQPullConsumer;
import org.apache.rocketmq.client.producer.DefaultMQProducer;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/** The 4.9.8 client, which talks to the brokers without the proxy. */
final class Classic {
    /** Returns the message's id. The client compresses a body of 4 KiB or more. */
    static String send(JSONObject r) throws Exception {
        var message = new Message(r.getString("topic"), r.getString("tag"), r.getString("body").getBytes(UTF_8));
        message.setKeys(r.getJSONArray("keys").toJavaList(String.class));
        r.getJSONObject("properties").forEach((key, value) -> message.putUserProperty(key, (String) value));
        var producer = new DefaultMQProducer(r.getString("topic"));
        producer.setNamesrvAddr(r.getString("namesrv"));
        producer.setSendMsgTimeout(60_000);
        producer.start();
        try {
            return producer.send(message).getMsgId();
        } finally {
            producer.shutdown();
        }
    }

    /** The first messages of each queue. */
    @SuppressWarnings("deprecation")
    static List<JSONObject> read(JSONObject r) throws Exception {
        var consumer = new DefaultMQPullConsumer("classic-" + UUID.randomUUID());
        consumer.setNamesrvAddr(r.getString("namesrv"));
        consumer.start();
        try {
            List<JSONObject> messages = new ArrayList<>();
            for (var queue : consumer.fetchSubscribeMessageQueues(r.getString("topic"))) {
                var found = consumer.pull(queue, "*", 0, 32, 60_000).getMsgFoundList();
                if (found != null) found.forEach(m -> messages.add(fields(m)));
            }
            return messages;
        } finally {
            consumer.shutdown();
        }
    }

    private static JSONObject fields(MessageExt m) {
        return new JSONObject().fluentPut("id", m.getMsgId()).fluentPut("topic", m.getTopic()).fluentPut("body", new String(m.getBody(), UTF_8))
            .fluentPut("tag", m.getTags()).fluentPut("keys", m.getKeys().split(" ")).fluentPut("properties", m.getProperties())
            .fluentPut("born", m.getBornTimestamp()).fluentPut("born_host", m.getBornHostString()).fluentPut("attempt", m.getReconsumeTimes() + 1);
    }
}
