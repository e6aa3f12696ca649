// SPDX-License-Identifier: Apache-2.0

// Drives Apache RocketMQ's gRPC client for Go. grpc_clients.py describes the JSON lines.
package main

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"strconv"
	"sync"
	"time"

	rmq "github.com/apache/rocketmq-clients/golang/v5"
	"github.com/apache/rocketmq-clients/golang/v5/credentials"
)

const messageNotFound = 40401

type request struct {
	ID, Do, Name, Kind, Address, Topic, Group, Filter, Key, Secret, Body, Transaction, Handle string

	SQL          bool
	Tag          *string
	Keys         []string
	Properties   map[string]string
	Count        int32
	MessageGroup string `json:"message_group"`
	DeliverMs    int64  `json:"deliver_ms"`
	InvisibleMs  int64  `json:"invisible_ms"`
}

type line = map[string]any

type client interface {
	Start() error
	GracefulStop() error
}

var clients, received sync.Map

func main() {
	for input := json.NewDecoder(os.Stdin); input.More(); {
		var asked request
		if err := input.Decode(&asked); err != nil {
			panic(err)
		}
		go func() {
			answer := line{}
			if err := run(asked, answer); err != nil {
				answer["error"] = err.Error()
			}
			tell(asked.ID, answer)
		}()
	}
}

func tell(to string, told line) {
	told["to"] = to
	if err := json.NewEncoder(os.Stdout).Encode(told); err != nil {
		panic(err)
	}
}

func run(asked request, answer line) error {
	opened, _ := clients.Load(asked.Name)
	held, _ := received.Load(asked.Handle)
	invisible := time.Duration(asked.InvisibleMs) * time.Millisecond
	switch asked.Do {
	case "open":
		made, err := open(asked)
		if err != nil {
			return err
		}
		clients.Store(asked.Name, made)
		return made.Start()
	case "close":
		return opened.(client).GracefulStop()
	case "send":
		return send(opened.(rmq.Producer), asked, answer)
	case "receive":
		return receive(opened.(rmq.SimpleConsumer), asked.Count, invisible, answer)
	case "ack":
		return opened.(rmq.SimpleConsumer).Ack(context.Background(), held.(*rmq.MessageView))
	case "change":
		return opened.(rmq.SimpleConsumer).ChangeInvisibleDuration(held.(*rmq.MessageView), invisible)
	}
	return fmt.Errorf("unknown verb %s", asked.Do)
}

func open(asked request) (client, error) {
	keys := &credentials.SessionCredentials{AccessKey: asked.Key, AccessSecret: asked.Secret}
	config := &rmq.Config{Endpoint: asked.Address, ConsumerGroup: asked.Group, Credentials: keys}
	filters := map[string]*rmq.FilterExpression{asked.Topic: rmq.NewFilterExpression(asked.Filter)}
	if asked.SQL {
		filters[asked.Topic] = rmq.NewFilterExpressionWithType(asked.Filter, rmq.SQL92)
	}
	switch asked.Kind {
	case "producer":
		checker := &rmq.TransactionChecker{Check: func(*rmq.MessageView) rmq.TransactionResolution { return rmq.COMMIT }}
		return rmq.NewProducer(config, rmq.WithTopics(asked.Topic), rmq.WithTransactionChecker(checker))
	case "simple":
		wait := rmq.WithSimpleAwaitDuration(5 * time.Second)
		return rmq.NewSimpleConsumer(config, wait, rmq.WithSimpleSubscriptionExpressions(filters))
	}
	listener := rmq.WithPushMessageListener(&rmq.FuncMessageListener{
		Consume: func(message *rmq.MessageView) rmq.ConsumerResult {
			tell(asked.Name, describe(message))
			if failures, _ := strconv.Atoi(message.GetProperties()["failures"]); int(message.GetDeliveryAttempt()) <= failures {
				return rmq.FAILURE
			}
			return rmq.SUCCESS
		},
	})
	wait := rmq.WithPushAwaitDuration(5 * time.Second)
	return rmq.NewPushConsumer(config, wait, listener, rmq.WithPushSubscriptionExpressions(filters))
}

func send(producer rmq.Producer, asked request, answer line) (err error) {
	message := &rmq.Message{Topic: asked.Topic, Body: []byte(asked.Body), Tag: asked.Tag}
	message.SetKeys(asked.Keys...)
	for name, value := range asked.Properties {
		message.AddProperty(name, value)
	}
	if asked.MessageGroup != "" {
		message.SetMessageGroup(asked.MessageGroup)
	}
	if asked.DeliverMs != 0 {
		message.SetDelayTimestamp(time.UnixMilli(asked.DeliverMs))
	}
	var sent []*rmq.SendReceipt
	transaction := producer.BeginTransaction()
	if asked.Transaction == "" {
		sent, err = producer.Send(context.Background(), message)
	} else {
		sent, err = producer.SendWithTransaction(context.Background(), message, transaction)
	}
	if err != nil {
		return err
	}
	answer["message_id"] = sent[0].MessageID
	switch asked.Transaction {
	case "commit":
		return transaction.Commit()
	case "rollback":
		return transaction.RollBack()
	}
	return nil
}

func receive(consumer rmq.SimpleConsumer, count int32, invisible time.Duration, answer line) error {
	messages, err := consumer.Receive(context.Background(), count, invisible)
	described := []line{}
	for _, message := range messages {
		received.Store(message.GetReceiptHandle(), message)
		described = append(described, describe(message))
	}
	answer["messages"] = described
	if status, isStatus := rmq.AsErrRpcStatus(err); isStatus && status.Code == messageNotFound {
		return nil
	}
	return err
}

func describe(message *rmq.MessageView) line {
	return line{
		"handle":        message.GetReceiptHandle(),
		"message_id":    message.GetMessageId(),
		"body":          string(message.GetBody()),
		"tag":           message.GetTag(),
		"keys":          message.GetKeys(),
		"properties":    message.GetProperties(),
		"message_group": message.GetMessageGroup(),
		"attempt":       message.GetDeliveryAttempt(),
	}
}
