package main

import (
	"context"
	"fmt"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/producer"
)

// failover sends and consumes with the client's default timers while failover.sh kills masters. That script describes the options.
func failover(c *checks) {
	c.check("failover", func() {
		topic := c.options["topic"]
		journal := value(os.OpenFile(c.options["journal"], os.O_WRONLY|os.O_APPEND, 0))
		defer journal.Close()
		note := func(what string, port any) { fmt.Fprintln(journal, what, port, time.Now().UnixMilli()) }

		var consumed sync.Map
		c.pushTo(c.name("GGoFailover"), topic, all, func(_ context.Context, batch ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
			for _, m := range batch {
				if _, again := consumed.LoadOrStore(string(m.Body), true); !again {
					_, port, _ := strings.Cut(m.StoreHost, ":")
					note("consuming", port)
				}
			}
			return consumer.ConsumeSuccess, nil
		})

		var acked []string
		p := c.newProducer(producer.WithSendMsgTimeout(3*time.Second), producer.WithRetry(3)) // the client's defaults
		for i := 0; exists(c.options["while"]); i++ {
			time.Sleep(50 * time.Millisecond)
			body := fmt.Sprint("go", i)
			if result, err := p.SendSync(background, message(topic, "", body)); err == nil && result.Status == primitive.SendOK {
				acked = append(acked, body)
				note("sending", value(primitive.UnmarshalMsgID([]byte(result.OffsetMsgID))).Port)
			} else {
				note("failed", 0)
			}
		}
		await(fmt.Sprintf("all %d acknowledged messages consumed", len(acked)), 120, func() bool {
			return !slices.ContainsFunc(acked, func(body string) bool {
				_, found := consumed.Load(body)
				return !found
			})
		})
	})
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}
