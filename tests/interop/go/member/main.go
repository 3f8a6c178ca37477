// Command member runs the stock Go client's push consumers for ../../positions.sh. ../../sdk/harness.py describes the requests.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strings"
	"sync"

	rocketmq "github.com/apache/rocketmq-client-go/v2"
	"github.com/apache/rocketmq-client-go/v2/consumer"
	"github.com/apache/rocketmq-client-go/v2/primitive"
	"github.com/apache/rocketmq-client-go/v2/rlog"
)

type request struct {
	Request                            int
	Call, Client, Namesrv, Group, Tags string
	Topics                             []string
}

type member struct {
	sync.Mutex
	consumer rocketmq.PushConsumer
	got      []string
}

var members sync.Map

func (m *member) listen(_ context.Context, batch ...*primitive.MessageExt) (consumer.ConsumeResult, error) {
	m.Lock()
	defer m.Unlock()
	for _, message := range batch {
		m.got = append(m.got, string(message.Body))
	}
	return consumer.ConsumeSuccess, nil
}

func join(r request) error {
	resolver := primitive.NewPassthroughResolver(strings.Split(r.Namesrv, ";"))
	push, err := rocketmq.NewPushConsumer(consumer.WithGroupName(r.Group), consumer.WithInstance(r.Client), consumer.WithNsResolver(resolver))
	if err != nil {
		return err
	}
	m := &member{consumer: push}
	if r.Tags == "" {
		r.Tags = "*"
	}
	for _, topic := range r.Topics {
		if err := push.Subscribe(topic, consumer.MessageSelector{Type: consumer.TAG, Expression: r.Tags}, m.listen); err != nil {
			return err
		}
	}
	members.Store(r.Client, m)
	return push.Start()
}

func run(r request) (any, error) {
	found, _ := members.Load(r.Client)
	m, known := found.(*member)
	switch {
	case r.Call == "join":
		return nil, join(r)
	case r.Call == "got" && known:
		m.Lock()
		defer m.Unlock()
		return append([]string{}, m.got...), nil
	case r.Call == "leave" && known:
		return nil, m.consumer.Shutdown()
	}
	return nil, fmt.Errorf("no such call or client: %v", r)
}

func main() {
	rlog.SetLogLevel("warn")
	requests, responses := json.NewDecoder(os.Stdin), json.NewEncoder(os.Stdout)
	var writing sync.Mutex
	for {
		var r request
		if requests.Decode(&r) != nil {
			return
		}
		go func() {
			result, err := run(r)
			response := map[string]any{"request": r.Request, "result": result}
			if err != nil {
				response["error"] = err.Error()
			}
			writing.Lock()
			defer writing.Unlock()
			responses.Encode(response)
		}()
	}
}
