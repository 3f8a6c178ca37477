package minimq.interop;

import static minimq.interop.Checks.*;

import java.lang.reflect.Method;
import java.util.*;
import java.util.concurrent.*;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.common.message.MessageExt;
import org.apache.rocketmq.tools.command.MQAdminStartup;

/** The push consumer of 5.x in POP mode. The sources are compiled for 4.x too. */
final class Pop {
    private final Checks c;

    Pop(Checks c) {
        this.c = c;
    }

    private DefaultMQPushConsumer member(String group, String topic, String tags, MessageListenerConcurrently listener) throws Exception {
        DefaultMQPushConsumer consumer = c.consumer(group);
        Method setter = DefaultMQPushConsumer.class.getMethod("setClientRebalance", boolean.class);
        setter.invoke(consumer, false);
        consumer.subscribe(topic, tags);
        consumer.registerMessageListener(listener);
        consumer.start();
        return consumer;
    }

    private void ours(String group, String topic, String mode) throws Exception {
        String said = c.mqadmin("setConsumeMode -c " + c.clusterName() + " -t " + topic + " -g " + group + " -m " + mode);
        that(said.contains("success"), said);
    }

    private void awaitNoLag(String group) throws Exception {
        await("no lag", 60, () -> c.mqadmin("consumerProgress -g " + group).contains("Diff Total: 0"));
    }

    private static boolean wasPopped(MessageExt message) {
        return message.getProperty("POP_CK") != null;
    }

    void run() {
        c.check("pop-retry-and-tags", () -> {
            String topic = c.topic("Pop", 4), group = c.name("GPop");
            MQAdminStartup.main0(("setConsumeMode -c " + c.clusterName() + " -t " + topic + " -g " + group + " -m POP -n " + c.namesrv).split(" "), c.hook);
            for (int i = 0; i < 100; i++) c.producer().send(message(topic, i % 2 == 0 ? "even" : "odd", "m" + i));
            List<String> seen = new CopyOnWriteArrayList<>(), wanted = new ArrayList<>(List.of("m0 1 true"));
            for (int i = 0; i < 100; i += 2) wanted.add("m" + i + " 0 true");
            member(group, topic, "even", (messages, context) -> {
                MessageExt one = messages.get(0);
                seen.add(text(one) + " " + one.getReconsumeTimes() + " " + wasPopped(one));
                boolean fails = text(one).equals("m0") && one.getReconsumeTimes() == 0;
                return fails ? ConsumeConcurrentlyStatus.RECONSUME_LATER : ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
            await("all deliveries", 60, () -> seen.size() >= wanted.size());
            awaitNoLag(group);
            equal(new TreeSet<>(wanted), new TreeSet<>(seen), "deliveries");
            equal(wanted.size(), seen.size(), "number of deliveries");
        });

        c.check("pop-and-back-to-pull", () -> {
            String topic = c.topic("PopPull", 2), group = c.name("GPopPull");
            int sent = 0;
            for (String mode : List.of("PULL", "POP", "PULL")) {
                ours(group, topic, mode);
                List<String> bodies = numbered("m", sent, sent += 20);
                c.sendAll(topic, bodies);
                Inbox inbox = new Inbox();
                DefaultMQPushConsumer consumer = member(group, topic, "*", inbox);
                inbox.awaitAll(bodies);
                that(inbox.messages.stream().allMatch(one -> wasPopped(one) == mode.equals("POP")), "all came by " + mode);
                awaitNoLag(group);
                consumer.shutdown();
            }
        });
    }
}
