package minimq.interop;

import static minimq.interop.Checks.*;

import java.util.*;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.remoting.RPCHook;

/** The requests beyond sends and pulls, by an account that has only PUB and SUB on a topic and SUB on a group. */
final class UsualRights {
    private UsualRights() {}

    static void check(Checks c, RPCHook user, String topic, String group) {
        c.check("acl-transactions-and-retries", () -> c.as(user, () -> {
            List<String> bodies = List.of(c.name("committed"), c.name("checked"));
            Set<String> retried = ConcurrentHashMap.newKeySet();
            DefaultMQPushConsumer consumer = c.consumer(group);
            consumer.subscribe(topic, "*");
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                String body = text(messages.get(0));
                if (bodies.contains(body) && messages.get(0).getReconsumeTimes() < 2) return ConsumeConcurrentlyStatus.RECONSUME_LATER;
                retried.add(body);
                return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
            consumer.start();
            var producer = Features.transactional(c, c.name("PAcl"), new Features.Plan());
            Features.sendHalf(producer, topic, bodies.get(0), "commit");
            Features.sendHalf(producer, topic, bodies.get(1), "unknown,commit");
            await("the second retries", 150, () -> retried.containsAll(bodies));
        }));

        c.check("acl-queue-locks", () -> c.as(user, () -> {
            Set<String> consumed = ConcurrentHashMap.newKeySet();
            DefaultMQPushConsumer consumer = c.consumer(group);
            consumer.subscribe(topic, "*");
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
                consumed.add(text(messages.get(0)));
                return ConsumeOrderlyStatus.SUCCESS;
            });
            consumer.start();
            c.sendAll(topic, List.of(c.name("in order")));
            await("the message", () -> consumed.contains(c.name("in order")));
        }));
    }
}
