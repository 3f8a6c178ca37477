package minimq.interop;

import static minimq.interop.Checks.message;
import static minimq.interop.Checks.text;

import java.io.File;
import java.util.List;
import java.util.Map;
import org.apache.rocketmq.client.ClientConfig;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.client.consumer.rebalance.AllocateMessageQueueAveragely;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.*;
import org.apache.rocketmq.remoting.exception.RemotingException;

/**
 * `Sites ADDRESS NAME USER:PASSWORD CA WHILE`: the application of bench/failover/sites.py, with the client's default timers. It sends while the
 * file WHILE exists, and consumes until it is killed. It prints `acked BODY TIME` and `got BODY STORE_TIME`, and that script judges them.
 */
public final class Sites {
    private interface Send { SendResult send(Message message) throws MQClientException, MQBrokerException, RemotingException, InterruptedException; }

    /** How long a timer waits, and a transaction stays open. */
    private static final int OPEN_SECONDS = 20;
    private static final int LEVEL_OF_10_SECONDS = 3;
    private static final int ORDERED_QUEUES = 2;

    private final Checks c;
    private final String name;

    private Sites(Checks checks, String name) {
        c = checks;
        this.name = name;
    }

    public static void main(String[] args) throws Exception {
        Sites application = new Sites(new Checks(args[0], Map.of("account", args[2], "ca", args[3])), args[1]);
        for (String topic : List.of("Orders", "Timers", "Payments", "Prices")) application.consume(topic);
        application.produce(new File(args[4]));
        System.out.println("done");
    }

    /** `Checks.configured` would shorten the client's timers. */
    private <T extends ClientConfig> T connected(T client) {
        client.setNamesrvAddr(c.namesrv);
        return client;
    }

    private void consume(String topic) throws MQClientException {
        DefaultMQPushConsumer consumer = connected(new DefaultMQPushConsumer(name + "-" + topic, c.hook, new AllocateMessageQueueAveragely()));
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe(topic, "*");
        if (topic.equals("Orders")) {
            consumer.registerMessageListener((MessageListenerOrderly) (batch, context) -> note(batch, ConsumeOrderlyStatus.SUCCESS));
        } else {
            consumer.registerMessageListener((MessageListenerConcurrently) (batch, context) -> note(batch, ConsumeConcurrentlyStatus.CONSUME_SUCCESS));
        }
        consumer.start();
    }

    private static <T> T note(List<MessageExt> batch, T success) {
        for (MessageExt m : batch) System.out.println("got " + text(m) + " " + m.getStoreTimestamp());
        return success;
    }

    private void produce(File running) throws Exception {
        TransactionMQProducer producer = connected(new TransactionMQProducer(name, c.hook));
        // A timer that is stored twice must be the fault of a site.
        producer.setRetryTimesWhenSendFailed(0);
        producer.setTransactionListener(new SlowTransactions());
        producer.start();
        Send plain = producer::send, half = m -> producer.sendMessageInTransaction(m, null);
        for (int i = 0; running.exists(); i++) {
            int queue = i % ORDERED_QUEUES;
            Send ordered = m -> producer.send(m, (queues, unused, key) -> queues.get(queue), null);
            do {
                Thread.sleep(200);
            } while (!send(ordered, numbered("Orders", "order" + queue, i)));

            Message timer = numbered("Timers", "timer", i);
            if (i % 2 == 0) timer.setDelayTimeLevel(LEVEL_OF_10_SECONDS);
            // The client 4.9 has no setter for it.
            else MessageAccessor.putProperty(timer, "TIMER_DELAY_SEC", Integer.toString(OPEN_SECONDS));
            send(plain, timer);

            send(half, numbered("Payments", i % 2 == 0 ? "commit" : "rollback", i));

            Message offer = numbered("Prices", i % 2 == 0 ? "cheap" : "dear", i);
            offer.putUserProperty("price", i % 2 == 0 ? "50" : "500");
            send(plain, offer);
        }
    }

    private Message numbered(String topic, String kind, int number) {
        return message(topic, null, kind + "-" + name + "-" + number);
    }

    private static boolean send(Send how, Message message) throws InterruptedException {
        String body = text(message);
        try {
            if (how.send(message).getSendStatus() != SendStatus.SEND_OK) return false;
            System.out.println("acked " + body + " " + System.currentTimeMillis());
            return true;
        } catch (MQClientException | MQBrokerException | RemotingException e) {
            System.out.println("failed " + body + " " + e.toString().replace('\n', ' '));
            return false;
        }
    }

    private static final class SlowTransactions implements TransactionListener {
        @Override
        public LocalTransactionState executeLocalTransaction(Message m, Object unused) {
            return LocalTransactionState.UNKNOW;
        }

        @Override
        public LocalTransactionState checkLocalTransaction(MessageExt m) {
            if (System.currentTimeMillis() < m.getBornTimestamp() + OPEN_SECONDS * 1000L) return LocalTransactionState.UNKNOW;
            return text(m).startsWith("commit") ? LocalTransactionState.COMMIT_MESSAGE : LocalTransactionState.ROLLBACK_MESSAGE;
        }
    }
}
