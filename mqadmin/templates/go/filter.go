// Which messages the consumers get. A filter is a pure function of the message and its parameters.
package main

import (
	"encoding/json"
	"fmt"
	"strconv"
)

type order struct {
	Region string  `json:"region"`
	Price  float64 `json:"price"`
}

// keep reports whether the group gets the message. What it prints becomes a log line.
// After an error or a panic, `filterAttach --on-error` decides what becomes of the message.
func keep(message Message) (bool, error) {
	body, err := message.Body()
	if err != nil {
		return false, err
	}
	var order order
	if err := json.Unmarshal(body, &order); err != nil {
		return false, fmt.Errorf("the body is no order: %w", err)
	}
	least := 100.0
	if text, ok := message.Parameter("least"); ok {
		if least, err = strconv.ParseFloat(text, 64); err != nil {
			return false, fmt.Errorf("the parameter least: %w", err)
		}
	}
	return order.Region == "EU" && order.Price >= least, nil
}
