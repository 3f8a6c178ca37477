import java.io.File;
import java.net.InetSocketAddress;
import java.net.SocketAddress;
import java.util.*;
import java.util.concurrent.ConcurrentHashMap;
import org.apache.rocketmq.client.consumer.DefaultMQPushConsumer;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.client.exception.*;
import org.apache.rocketmq.client.producer.*;
import org.apache.rocketmq.common.consumer.ConsumeFromWhere;
import org.apache.rocketmq.common.message.*;
import org.apache.rocketmq.remoting.exception.RemotingException;
import org.apache.rocketmq.tools.admin.DefaultMQAdminExt;

/**
 * The load of moving.sh, `Load NAMESRV FILE`: a stock producer and consumer with their default timers. While FILE exists, it sends up to 200
 * messages of 1 KiB a second to the topic Orders, every tenth with a delay of 30 s. For each one it prints `sent`, `consumed` or `delayed`, and the
 * port of the broker that stored it. The last line has the counts. It fails if an acknowledged message does not arrive, or a delayed one is early.
 */
public class Load {
    public static void main(String[] args) throws Exception {
        Set<String> acknowledged = new HashSet<>(), early = ConcurrentHashMap.newKeySet();
        Map<String, Integer> deliveries = new ConcurrentHashMap<>();

        DefaultMQPushConsumer consumer = new DefaultMQPushConsumer("Running");
        consumer.setNamesrvAddr(args[0]);
        consumer.setConsumeFromWhere(ConsumeFromWhere.CONSUME_FROM_FIRST_OFFSET);
        consumer.subscribe("Orders", "*");
        consumer.registerMessageListener((MessageListenerConcurrently) (batch, context) -> {
            for (MessageExt message : batch) {
                String key = message.getKeys();
                if (deliveries.merge(key, 1, Integer::sum) > 1) continue;
                if (isDelayed(key) && System.currentTimeMillis() < message.getBornTimestamp() + 30_000) early.add(key);
                note(isDelayed(key) ? "delayed" : "consumed", message.getStoreHost());
            }
            return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
        });
        consumer.start();

        // A group that has stopped: nothing but the broker remembers its offset.
        DefaultMQAdminExt admin = new DefaultMQAdminExt(30_000);
        admin.setNamesrvAddr(args[0]);
        admin.start();
        String master = admin.examineBrokerClusterInfo().getBrokerAddrTable().get("pair").getBrokerAddrs().get(0L);
        admin.updateConsumeOffset(master, "Resting", new MessageQueue("Orders", "pair", 0), 7);
        admin.shutdown();

        DefaultMQProducer producer = new DefaultMQProducer("Sending");
        producer.setNamesrvAddr(args[0]);
        producer.start();
        int failed = 0, unconfirmed = 0;
        long last = 0, pause = 0;
        for (int i = 0; new File(args[1]).exists(); i++) {
            Thread.sleep(5);
            Message message = new Message("Orders", null, Integer.toString(i), new byte[1024]);
            if (isDelayed(message.getKeys())) message.setDelayTimeLevel(4);
            try {
                SendResult result = producer.send(message);
                if (result.getSendStatus() != SendStatus.SEND_OK) {
                    unconfirmed++;
                    continue;
                }
                acknowledged.add(message.getKeys());
                note("sent", MessageDecoder.decodeMessageId(result.getOffsetMsgId()).getAddress());
                long now = System.currentTimeMillis();
                if (last > 0) pause = Math.max(pause, now - last);
                last = now;
            } catch (MQClientException | MQBrokerException | RemotingException e) {
                if (failed++ == 0) System.out.println("first failure: " + e.toString().replace('\n', ' '));
            }
        }
        long end = System.currentTimeMillis() + 120_000;
        while (!deliveries.keySet().containsAll(acknowledged) && System.currentTimeMillis() < end) Thread.sleep(100);

        long missing = acknowledged.stream().filter(key -> !deliveries.containsKey(key)).count();
        List<String> again = new ArrayList<>(deliveries.keySet());
        again.removeIf(key -> deliveries.get(key) == 1);
        System.out.printf(Locale.ROOT,
            "%d acknowledged (%d delayed), %d missing, %d early, %d twice (%d delayed); %d sends failed, %d unconfirmed, longest pause %.1f s%n",
            acknowledged.size(), acknowledged.stream().filter(Load::isDelayed).count(), missing, early.size(),
            again.size(), again.stream().filter(Load::isDelayed).count(), failed, unconfirmed, pause / 1e3);
        System.exit(missing == 0 && early.isEmpty() ? 0 : 1);
    }

    private static boolean isDelayed(String key) {
        return key.endsWith("0");
    }

    private static void note(String what, SocketAddress broker) {
        System.out.println(what + " " + ((InetSocketAddress) broker).getPort());
    }
}
