package minimq.interop;

import static minimq.interop.Checks.*;

import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.AtomicBoolean;
import java.util.regex.*;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.common.message.MessageQueue;

/** Our mqadmin takes stock consumers past a message that blocks a queue, and sends it to them again later. */
final class Blocked {
    private final Checks c;

    Blocked(Checks c) {
        this.c = c;
    }

    void run() {
        c.check("blocked-ordered", () -> unblock(true));
        c.check("blocked-concurrent", () -> unblock(false));
    }

    private void unblock(boolean ordered) throws Exception {
        String topic = c.topic(ordered ? "BlockedO" : "BlockedC", 2), group = topic + "_G";
        for (String body : List.of("first", "bad", "third")) c.producer().send(message(topic, null, body), new MessageQueue(topic, c.brokerName(), 0));
        c.producer().send(message(topic, null, "other"), new MessageQueue(topic, c.brokerName(), 1));
        List<String> consumed = new CopyOnWriteArrayList<>();
        AtomicBoolean mended = new AtomicBoolean();
        Semaphore hang = new Semaphore(0);
        java.util.function.Predicate<MessageExt> works = one -> (mended.get() || !text(one).equals("bad")) && consumed.add(text(one));
        DefaultMQPushConsumer consumer = c.consumer(group);
        consumer.subscribe(topic, "*");
        if (ordered) {
            consumer.registerMessageListener((MessageListenerOrderly) (messages, context) ->
                works.test(messages.get(0)) ? ConsumeOrderlyStatus.SUCCESS : ConsumeOrderlyStatus.SUSPEND_CURRENT_QUEUE_A_MOMENT);
        } else {
            consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                if (!works.test(messages.get(0))) hang.acquireUninterruptibly();
                return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
        }
        consumer.start();
        try {
            Pattern remedy = Pattern.compile("`mqadmin (group skip " + group + " .* --queue 0 --offset 1 --dead-letter)`");
            String[] command = {null};
            await("the diagnosis", 60, () -> {
                Matcher found = remedy.matcher(c.mqadmin("cluster health --stuck 1"));
                return found.find() && (command[0] = found.group(1)) != null;
            });
            String done = c.mqadmin(command[0]);
            that(done.contains("Moved to the dead letters"), done);
            await("the message behind it", 60, () -> Collections.frequency(consumed, "third") == (ordered ? 1 : 2));
            String twice = c.mqadmin(command[0]);
            that(twice.contains("nothing was changed"), twice);
            mended.set(true);
            await("the replay", 60, () -> c.mqadmin("dlq replay " + group + " --all").contains("again: 1, left: 0"));
            await("the dead letter", 60, () -> consumed.contains("bad"));
            equal(1, Collections.frequency(consumed, "other"), "deliveries in the other queue");
            String set = c.mqadmin("group move " + group + " -t " + topic + " -b " + c.brokerName() + " -i 1 --from 1 --to 0");
            that(set.contains("continues at offset 0"), set);
            await("the other queue once more", 60, () -> Collections.frequency(consumed, "other") == 2);
            equal(1, Collections.frequency(consumed, "first"), "deliveries before the blocking message");
        } finally {
            hang.release(100);
        }
    }
}
