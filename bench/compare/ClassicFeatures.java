import java.io.Closeable;
import java.io.IOException;
import java.nio.ByteBuffer;
import java.util.List;
import org.apache.rocketmq.client.consumer.listener.ConsumeConcurrentlyStatus;
import org.apache.rocketmq.client.consumer.listener.ConsumeOrderlyStatus;
import org.apache.rocketmq.client.consumer.listener.MessageListenerConcurrently;
import org.apache.rocketmq.client.consumer.listener.MessageListenerOrderly;
import org.apache.rocketmq.client.exception.MQClientException;
import org.apache.rocketmq.client.producer.LocalTransactionState;
import org.apache.rocketmq.client.producer.SendResult;
import org.apache.rocketmq.client.producer.SendStatus;
import org.apache.rocketmq.client.producer.TransactionListener;
import org.apache.rocketmq.client.producer.TransactionMQProducer;
import org.apache.rocketmq.client.producer.selector.SelectMessageQueueByHash;
import org.apache.rocketmq.common.message.Message;
import org.apache.rocketmq.common.message.MessageExt;

/** Performs {@link Features} with RocketMQ's classic client. The argument is the name server's address. */
record ClassicFeatures(String address) implements Features.Client {
    /** The delay level with which a failed message becomes a dead letter at once. */
    private static final int NO_RETRY = -1;

    public static void main(String[] arguments) throws Exception {
        Features.serve(new ClassicFeatures(arguments[0]));
    }

    @Override
    public Features.Sender startProducer(Features.Task task) throws MQClientException {
        var producer = new TransactionMQProducer(task.group(), ClassicLoad.signer());
        ClassicLoad.configure(producer, address);
        var sender = new Sender(producer, task);
        producer.setTransactionListener(sender);
        producer.start();
        return sender;
    }

    @Override
    public Closeable startConsumer(Features.Task task) throws MQClientException {
        var consumer = ClassicLoad.consumer(address, task.topic(), task.group());
        consumer.setClientRebalance(task.feature() != Features.Feature.RECEIVE);
        // A handler's thread also sends the dead letter.
        consumer.setAwaitTerminationMillisWhenShutdown(Load.SEND_TIMEOUT.toMillis());
        switch (task.feature()) {
            case ORDERED_CONSUME -> consumer.registerMessageListener((MessageListenerOrderly) (messages, context) -> {
                record(task, messages);
                return ConsumeOrderlyStatus.SUCCESS;
            });
            case DEAD_LETTER -> consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                record(task, messages);
                context.setDelayLevelWhenNextConsume(NO_RETRY);
                return ConsumeConcurrentlyStatus.RECONSUME_LATER;
            });
            default -> consumer.registerMessageListener((MessageListenerConcurrently) (messages, context) -> {
                record(task, messages);
                return ConsumeConcurrentlyStatus.CONSUME_SUCCESS;
            });
        }
        consumer.start();
        return consumer::shutdown;
    }

    private static void record(Features.Task task, List<MessageExt> messages) {
        messages.forEach(message -> task.record(ByteBuffer.wrap(message.getBody())));
    }

    private record Sender(TransactionMQProducer producer, Features.Task task)
        implements Features.Sender, TransactionListener {
        @Override
        public void send(String messageGroup, byte[] body) throws Exception {
            var message = new Message(task.topic(), body);
            if (task.feature() == Features.Feature.TIMER) {
                message.setDeliverTimeMs(task.dueMillis());
            }
            SendResult result = switch (task.feature()) {
                case ORDERED_SEND -> producer.send(message, new SelectMessageQueueByHash(), messageGroup);
                case TRANSACTION -> producer.sendMessageInTransaction(message, null);
                default -> producer.send(message);
            };
            if (result.getSendStatus() != SendStatus.SEND_OK) {
                throw new IOException("a message is not replicated: " + result);
            }
        }

        @Override
        public LocalTransactionState executeLocalTransaction(Message message, Object argument) {
            return LocalTransactionState.COMMIT_MESSAGE;
        }

        @Override
        public LocalTransactionState checkLocalTransaction(MessageExt message) {
            return LocalTransactionState.COMMIT_MESSAGE;
        }

        @Override
        public void close() {
            producer.shutdown();
        }
    }
}
