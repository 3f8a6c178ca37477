import java.io.File;
import java.util.List;
import org.openapitools.client.ApiClient;
import org.openapitools.client.ApiException;
import org.openapitools.client.api.DefaultApi;
import org.openapitools.client.model.BatchMessage;
import org.openapitools.client.model.Message;
import org.openapitools.client.model.Receipts;
import org.openapitools.client.model.SendBatchRequest;

/** Sends two jobs with the generated client, and works them off. See ../sdk/generated_clients.py. */
public final class Main {
    private Main() {}

    public static void main(String[] arguments) throws ApiException {
        DefaultApi mq = new DefaultApi(new ApiClient().setBasePath(arguments[0]));
        String topic = arguments[1];

        mq.send(topic, new File(arguments[2]), null, null, null, null, null, null, null, null, null);
        mq.sendBatch(topic, new SendBatchRequest().messages(List.of(new BatchMessage().body("batched"))));
        for (int done = 0; done < 2; done++) {
            Message job = mq.receive(topic, "workers", null, null, null, null, null, null, null, "java").getMessages().get(0);
            System.out.println(job.getBody() + " " + job.getBorn());
            mq.ack(topic, "workers", new Receipts().receipts(List.of(job.getReceipt())), null);
        }
        System.out.println(mq.getStatus(topic, "workers").getBacklog());
    }
}
