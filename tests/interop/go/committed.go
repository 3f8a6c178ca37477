package main

import (
	"encoding/binary"
	"encoding/json"
	"io"
	"net"
	"strconv"
	"time"
)

// committed adds up a group's offsets at the broker. It writes QUERY_CONSUMER_OFFSET itself: the stock client asks only as a member
// of the group, and then commits the answer, which may be out of date by then.
func (c *checks) committed(group, topic string, queues int) (sum int) {
	type header struct {
		Code   int               `json:"code"`
		Fields map[string]string `json:"extFields"`
	}
	broker := value(net.Dial("tcp", c.broker))
	defer broker.Close()
	must(broker.SetDeadline(time.Now().Add(20 * time.Second)))
	for queue := range queues {
		text := value(json.Marshal(header{14, map[string]string{"consumerGroup": group, "topic": topic, "queueId": strconv.Itoa(queue)}}))
		// The lengths of frame and header. Neither request nor answer has a body.
		lengths := [2]uint32{uint32(4 + len(text)), uint32(len(text))}
		must(binary.Write(broker, binary.BigEndian, lengths))
		value(broker.Write(text))

		must(binary.Read(broker, binary.BigEndian, &lengths))
		text = make([]byte, lengths[1])
		value(io.ReadFull(broker, text))
		var answer header
		must(json.Unmarshal(text, &answer))
		equal(0, answer.Code, "code of the answer")
		sum += value(strconv.Atoi(answer.Fields["offset"]))
	}
	return sum
}
