package minimq.interop;

import static minimq.interop.Checks.*;

import java.util.*;
import org.apache.rocketmq.client.consumer.*;
import org.apache.rocketmq.client.consumer.listener.*;
import org.apache.rocketmq.client.exception.MQBrokerException;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.common.message.*;
import org.apache.rocketmq.remoting.exception.RemotingTimeoutException;

/** Stock clients read a topic whose older messages are only in the archive. `archive.sh` starts the cluster. */
final class Archive {
    private static final int ARCHIVED = 200;
    private static final int ALL = 220;

    private final Checks c;
    private final List<SendResult> sent = new ArrayList<>();
    private String topic;
    /** The time just before message 100. */
    private long middle;

    Archive(Checks c) {
        this.c = c;
    }

    void run() {
        c.check("archive-upload", this::upload);
        // Before any other read, so that the broker has nothing in its cache.
        c.check("archive-outage", this::outage);
        c.check("archive-pull", this::pull);
        c.check("archive-filters", this::filters);
        c.check("archive-queries", this::queries);
        c.check("archive-reset", this::reset);
        c.check("archive-dead-letter", this::deadLetter);
        if (!CLIENT_4) c.check("archive-pop", this::pop);
        c.check("archive-purge", this::purge);
    }

    private MessageQueue queue(int id) throws Exception {
        return new MessageQueue(topic, c.brokerName(), id);
    }

    private void sendUpTo(int end) throws Exception {
        for (int i = sent.size(); i < end; i++) {
            Message message = message(topic, i % 100 == 7 ? "Rare" : "Usual", "m" + i);
            message.setKeys("key" + i);
            message.putUserProperty("number", String.valueOf(i));
            sent.add(c.producer().send(message, queue(i % 2)));
        }
    }

    private void prints(String line, String expected) throws Exception {
        String printed = c.mqadmin(line);
        that(printed.contains(expected), line + ": " + printed);
    }

    private void signalS3(String signal) throws Exception {
        equal(0, new ProcessBuilder("sh", "-c", "kill -" + signal + " " + Long.parseLong(c.options.get("s3pid"))).start().waitFor(), "kill");
    }

    private void upload() throws Exception {
        topic = c.topic("Archived", 2);
        prints("updateTopic -b " + c.brokerName() + " -t " + topic + " --patch -a +reserve.time=30d", "reserve.time=720");
        sendUpTo(100);
        middle = System.currentTimeMillis() + 1;
        await("the next millisecond", () -> System.currentTimeMillis() >= middle);
        sendUpTo(ARCHIVED);
        // The newest log file is never deleted.
        String other = c.topic("Filler", 1);
        byte[] noise = new byte[300_000];
        new Random(1).nextBytes(noise);
        for (int i = 0; i < 4; i++) c.producer().send(new Message(other, noise));
        await("the deletion of the log files", 90, () -> c.mqadmin("archive describe -o json " + topic).contains("\"localFirst\": null"));
        prints("archive verify -t " + topic, "with " + ARCHIVED + " messages");
    }

    private void outage() throws Exception {
        Inbox inbox;
        signalS3("STOP");
        try {
            inbox = c.push(topic + "_G", topic, "*");
            sendUpTo(ALL);
            equal(0L, c.reader().minOffset(queue(0)), "minimum offset");
            try {
                equal(0L, c.reader().pull(queue(0), "*", 0, 32, 2_000).getNextBeginOffset(), "next offset");
            } catch (MQBrokerException | RemotingTimeoutException expected) {
                // An error moves no offset either.
            }
            equal(List.of(), inbox.bodies(), "received during the outage");
        } finally {
            signalS3("CONT");
        }
        inbox.awaitExactly(numbered("m", 0, ALL));
        c.stopAt(inbox, topic, ALL);
    }

    private void pull() throws Exception {
        List<MessageExt> all = c.readAll(topic);
        equal(ALL, all.size(), "number of messages");
        for (int i = 0; i < ALL; i++) {
            MessageExt read = all.get(i % 2 * ALL / 2 + i / 2);
            equal("m" + i, text(read), "body");
            equal(sent.get(i).getQueueOffset(), read.getQueueOffset(), "queue offset");
            equal(sent.get(i).getOffsetMsgId(), ((MessageClientExt) read).getOffsetMsgId(), "offset id");
        }
    }

    private void filters() throws Exception {
        c.push(topic + "_Tag", topic, "Rare").awaitExactly(List.of("m7", "m107", "m207"));
        DefaultMQPushConsumer consumer = c.consumer(topic + "_Sql");
        consumer.subscribe(topic, MessageSelector.bySql("number BETWEEN 195 AND 204"));
        c.push(consumer).awaitExactly(numbered("m", 195, 205));
    }

    private void queries() throws Exception {
        equal("m42", text(c.admin().queryMessage(topic, "key42", 8, 0, Long.MAX_VALUE).getMessageList().get(0)), "by key");
        equal("m43", text(c.admin().viewMessage(topic, sent.get(43).getOffsetMsgId())), "by offset id");
        equal("m44", text(c.admin().viewMessage(topic, sent.get(44).getMsgId())), "by unique key");
        equal(c.readAll(topic).get(0).getStoreTimestamp(), c.reader().earliestMsgStoreTime(queue(0)), "earliest time");
        // A 4.x search finds the nearest message, which may be the one before.
        long found = c.reader().searchOffset(queue(0), middle);
        long distance = Math.abs(c.readAll(topic).get((int) found).getStoreTimestamp() - middle);
        that(distance <= c.readAll(topic).get(50).getStoreTimestamp() - middle, "the search by time found offset " + found);
    }

    private void reset() throws Exception {
        c.admin().resetOffsetByTimestampOld(topic + "_G", topic, 1, true);
        c.push(topic + "_G", topic, "*").awaitExactly(numbered("m", 0, ALL));
    }

    private void deadLetter() throws Exception {
        String group = topic + "_Failing";
        DefaultMQPushConsumer consumer = c.consumer(group);
        consumer.subscribe(topic, "Rare");
        consumer.setMaxReconsumeTimes(1);
        consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) ->
            text(messages.get(0)).equals("m7") ? ConsumeConcurrentlyStatus.RECONSUME_LATER : ConsumeConcurrentlyStatus.CONSUME_SUCCESS);
        consumer.start();
        await("the dead letter", () -> c.admin().fetchAllTopicList().getTopicList().contains("%DLQ%" + group));
        MessageExt letter = c.readAll("%DLQ%" + group, 1).get(0);
        equal("m7", text(letter), "dead letter");
        // A client that cannot send a message back sends a copy, which is born later.
        that(letter.getBornTimestamp() < middle, "the broker has made the retry");
    }

    private void pop() throws Exception {
        String group = topic + "_Pop";
        c.mqadmin("updateSubGroup -b " + c.brokerName() + " -g " + group);
        prints("setConsumeMode -b " + c.brokerName() + " -t " + topic + " -g " + group + " -m POP", "success");
        DefaultMQPushConsumer consumer = c.consumer(group);
        DefaultMQPushConsumer.class.getMethod("setClientRebalance", boolean.class).invoke(consumer, false);
        consumer.subscribe(topic, "*");
        c.push(consumer).awaitExactly(numbered("m", 0, ALL));
    }

    private void purge() throws Exception {
        prints("topic purge " + topic + " --before " + middle, "purged 100 messages");
        equal(50L, c.reader().minOffset(queue(1)), "minimum offset");
        equal(ALL - 100, c.readAll(topic).size(), "messages left");
        prints("topic purge " + topic, "purged " + (ALL - 100) + " messages");
        await("the end of the segments", () -> c.mqadmin("archive describe -o json " + topic).contains("\"segments\": 0"));
        prints("archive orphans -b " + c.brokerName(), " orphan");
    }
}
