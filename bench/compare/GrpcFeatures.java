import java.io.Closeable;
import java.io.IOException;
import org.apache.rocketmq.client.apis.ClientException;
import org.apache.rocketmq.client.apis.consumer.ConsumeResult;
import org.apache.rocketmq.client.apis.producer.Producer;
import org.apache.rocketmq.client.apis.producer.TransactionResolution;

/** Performs {@link Features} with RocketMQ's gRPC SDK. The argument is the proxy's address. */
record GrpcFeatures(String address) implements Features.Client {
    public static void main(String[] arguments) throws Exception {
        Features.serve(new GrpcFeatures(arguments[0]));
    }

    @Override
    public Features.Sender startProducer(Features.Task task) throws ClientException {
        var builder = GrpcLoad.producer(address, task.topic());
        return new Sender(builder.setTransactionChecker(message -> TransactionResolution.COMMIT).build(), task);
    }

    @Override
    public Closeable startConsumer(Features.Task task) throws ClientException {
        // For dead letters, the group has no retries.
        var result = task.feature() == Features.Feature.DEAD_LETTER ? ConsumeResult.FAILURE : ConsumeResult.SUCCESS;
        return GrpcLoad.startConsumer(address, task.topic(), task.group(), message -> {
            task.record(message.getBody());
            return result;
        });
    }

    private record Sender(Producer producer, Features.Task task) implements Features.Sender {
        @Override
        public void send(String messageGroup, byte[] body) throws ClientException {
            var message = GrpcLoad.SDK.newMessageBuilder().setTopic(task.topic()).setBody(body);
            switch (task.feature()) {
                case ORDERED_SEND -> producer.send(message.setMessageGroup(messageGroup).build());
                case TIMER -> producer.send(message.setDeliveryTimestamp(task.dueMillis()).build());
                case TRANSACTION -> {
                    var transaction = producer.beginTransaction();
                    producer.send(message.build(), transaction);
                    transaction.commit();
                }
                default -> producer.send(message.build());
            }
        }

        @Override
        public void close() throws IOException {
            producer.close();
        }
    }
}
