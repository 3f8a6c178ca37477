// Command recipe sends a message and consumes it with the Go client's last release, as docs/operate/deploy.md describes: `recipe IP:PORT`.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	rocketmq "github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
)

func main() {
	addresses := os.Args[1:]
	user := primitive.Credentials{AccessKey: "shop", SecretKey: "secret-of-shop"}

	sender, err := rocketmq.NewProducer(producer.WithNameServer(addresses), producer.WithCredentials(user))
	must(err)
	must(sender.Start())
	_, err = sender.SendSync(context.Background(), primitive.NewMessage("Orders", []byte("hello from Go")))
	must(err)

	receiver, err := rocketmq.NewPushConsumer(consumer.WithNameServer(addresses), consumer.WithCredentials(user),
		consumer.WithGroupName("shop"), consumer.WithConsumeFromWhere(consumer.ConsumeFromFirstOffset))
	must(err)
	must(receiver.Subscribe("Orders", consumer.MessageSelector{}, handle))
	must(receiver.Start())
	select {}
}

func handle(_ context.Context, batch ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
	for _, message := range batch {
		fmt.Println("received", string(message.Body))
	}
	return consumer.ConsumeSuccess, nil
}

func must(err error) {
	if err != nil {
		log.Fatal(err)
	}
}
