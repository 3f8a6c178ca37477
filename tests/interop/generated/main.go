// Sends two jobs with the generated client, and works them off. See ../sdk/generated_clients.py.
package main

import (
	"context"
	"fmt"
	"os"

	api "example.com/jobs/api"
)

func must[T any](value T, _ any, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	url, topic, ctx := os.Args[1], os.Args[2], context.Background()
	settings := api.NewConfiguration()
	settings.Servers = api.ServerConfigurations{{URL: url}}
	mq := api.NewAPIClient(settings).DefaultAPI

	body, err := os.Open(os.Args[3])
	must(mq.Send(ctx, topic).Body(must(body, nil, err)).Execute())
	batch := api.NewSendBatchRequest([]api.BatchMessage{{Body: api.PtrString("batched")}})
	must(mq.SendBatch(ctx, topic).SendBatchRequest(*batch).Execute())
	for range 2 {
		job := must(mq.Receive(ctx, topic, "workers").Worker("go").Execute()).Messages[0]
		fmt.Println(job.GetBody(), job.Born)
		must(mq.Ack(ctx, topic, "workers").Receipts(*api.NewReceipts([]string{job.Receipt})).Execute())
	}
	fmt.Println(must(mq.GetStatus(ctx, topic, "workers").Execute()).Backlog)
}
