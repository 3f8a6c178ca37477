package minimq.interop;

import static minimq.interop.Checks.*;

import java.io.File;
import java.io.FileOutputStream;
import java.io.PrintStream;
import java.net.InetSocketAddress;
import java.net.SocketAddress;
import java.util.*;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.exception.*;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.*;
import org.apache.rocketmq.remoting.exception.RemotingException;

/** Sends and consumes with the client's default timers while failover.sh kills masters. That script describes the options. */
final class Failover {
    private final Checks c;

    Failover(Checks checks) {
        c = checks;
    }

    void run() {
        System.clearProperty("rocketmq.client.rebalance.waitInterval");
        c.check("failover", () -> {
            String topic = c.options.get("topic");
            PrintStream journal = c.open(new PrintStream(new FileOutputStream(c.options.get("journal"), true), true), PrintStream::close);
            Set<String> acked = new HashSet<>(), consumed = ConcurrentHashMap.newKeySet();

            DefaultMQPushConsumer consumer = c.open(
                    new DefaultMQPushConsumer(c.name("GFailover"), c.hook, new AllocateMessageQueueAveragely()), DefaultMQPushConsumer::shutdown);
            consumer.setNamesrvAddr(c.namesrv);
            consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
            consumer.subscribe(topic, "*");
            consumer.registerMessageListener((MessageListenerConcurrently) (batch, context) -> {
                for (MessageExt m : batch) {
                    if (consumed.add(text(m))) note(journal, "consuming", m.getStoreHost());
                    record("got", text(m));
                }
                return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
            consumer.start();

            DefaultMQProducer producer = c.open(new DefaultMQProducer(c.name("PFailover"), c.hook), DefaultMQProducer::shutdown);
            producer.setNamesrvAddr(c.namesrv);
            producer.start();
            for (int i = 0; new File(c.options.get("while")).exists(); i++) {
                Thread.sleep(50);
                try {
                    SendResult result = producer.send(message(topic, null, "java" + i));
                    if (result.getSendStatus() != SendStatus.SEND_OK) continue;
                    acked.add("java" + i);
                    record("acked", "java" + i);
                    note(journal, "sending", MessageDecoder.decodeMessageId(result.getOffsetMsgId()).getAddress());
                } catch (MQClientException | MQBrokerException | RemotingException e) {
                    // The master is away; the next attempt has a body of its own.
                    journal.println("failed 0 " + System.currentTimeMillis());
                }
            }
            await("all " + acked.size() + " acknowledged messages consumed", 120, () -> consumed.containsAll(acked));
        });
    }

    /** With the option `ledger`, the caller checks for losses. */
    private void record(String what, String body) {
        if (c.options.containsKey("ledger")) System.out.println(what + " " + body);
    }

    private static void note(PrintStream journal, String what, SocketAddress master) {
        journal.println(what + " " + ((InetSocketAddress) master).getPort() + " " + System.currentTimeMillis());
    }
}
