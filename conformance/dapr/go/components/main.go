// SPDX-License-Identifier: Apache-2.0

// Drives Dapr's pub/sub components as Dapr's runtime does. conformance/program.py describes the JSON lines.
// Each answer holds the events that the named component has received so far.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"sync"

	"github.com/dapr/components-contrib/metadata"
	"github.com/dapr/components-contrib/pubsub"
	"github.com/dapr/components-contrib/pubsub/kafka"
	mqtt3 "github.com/dapr/components-contrib/pubsub/mqtt3"
	"github.com/dapr/components-contrib/pubsub/rabbitmq"
	"github.com/dapr/kit/logger"
)

type request struct {
	Do        string
	Name      string
	Component string
	Topic     string
	Metadata  map[string]string
	// The ids of the events to publish.
	IDs []string
	// The handler fails at the first delivery of the event with this id.
	Fails string
	Bulk  bool
}

const contentType = "application/cloudevents+json"

var (
	constructors = map[string]func(logger.Logger) pubsub.PubSub{
		"kafka":    kafka.NewKafka,
		"rabbitmq": rabbitmq.NewRabbitMQ,
		"mqtt3":    mqtt3.NewMQTTPubSub,
	}
	components = map[string]pubsub.PubSub{}
	received   = map[string][]map[string]any{}
	lock       sync.Mutex
)

func open(ctx context.Context, r request) error {
	log := logger.NewLogger(r.Name)
	log.SetOutput(os.Stderr)
	components[r.Name] = constructors[r.Component](log)
	return components[r.Name].Init(ctx, pubsub.Metadata{Base: metadata.Base{Name: r.Name, Properties: r.Metadata}})
}

func publish(ctx context.Context, r request) error {
	var entries []pubsub.BulkMessageEntry
	for _, id := range r.IDs {
		data := fmt.Appendf(nil, `{"order":%q}`, id)
		event, err := json.Marshal(pubsub.NewCloudEventsEnvelope(id, "shop", "", "", r.Topic, r.Name, "application/json", data, "", ""))
		if err != nil {
			return err
		}
		entries = append(entries, pubsub.BulkMessageEntry{EntryId: id, Event: event, ContentType: contentType, Metadata: r.Metadata})
	}
	if r.Bulk {
		bulk := pubsub.BulkPublishRequest{Entries: entries, Topic: r.Topic, Metadata: r.Metadata}
		_, err := components[r.Name].(pubsub.BulkPublisher).BulkPublish(ctx, &bulk)
		return err
	}
	for _, entry := range entries {
		one := pubsub.PublishRequest{Data: entry.Event, Topic: r.Topic, Metadata: r.Metadata, ContentType: &entry.ContentType}
		if err := components[r.Name].Publish(ctx, &one); err != nil {
			return err
		}
	}
	return nil
}

func subscribe(ctx context.Context, r request) error {
	var failure sync.Once
	handle := func(body []byte) (err error) {
		var event map[string]any
		if err := json.Unmarshal(body, &event); err != nil {
			event = map[string]any{"id": "no JSON: " + string(body)}
		}
		if event["id"] == r.Fails {
			failure.Do(func() { err = errors.New("the application fails") })
		}
		lock.Lock()
		defer lock.Unlock()
		received[r.Name] = append(received[r.Name], event)
		return err
	}
	subscription := pubsub.SubscribeRequest{Topic: r.Topic, Metadata: r.Metadata}
	if !r.Bulk {
		return components[r.Name].Subscribe(ctx, subscription, func(_ context.Context, message *pubsub.NewMessage) error {
			return handle(message.Data)
		})
	}
	handleAll := func(_ context.Context, message *pubsub.BulkMessage) ([]pubsub.BulkSubscribeResponseEntry, error) {
		var results []pubsub.BulkSubscribeResponseEntry
		for _, entry := range message.Entries {
			results = append(results, pubsub.BulkSubscribeResponseEntry{EntryId: entry.EntryId, Error: handle(entry.Event)})
		}
		return results, nil
	}
	return components[r.Name].(pubsub.BulkSubscriber).BulkSubscribe(ctx, subscription, handleAll)
}

func main() {
	verbs := map[string]func(context.Context, request) error{
		"open":      open,
		"publish":   publish,
		"subscribe": subscribe,
		"close":     func(_ context.Context, r request) error { return components[r.Name].Close() },
		"look":      func(context.Context, request) error { return nil },
	}
	for input := json.NewDecoder(os.Stdin); input.More(); {
		r := request{Metadata: map[string]string{}}
		if err := input.Decode(&r); err != nil {
			panic(err)
		}
		answer := map[string]any{}
		if err := verbs[r.Do](context.Background(), r); err != nil {
			answer["error"], answer["code"] = err.Error(), r.Do
		}
		lock.Lock()
		answer["events"] = append([]map[string]any{}, received[r.Name]...)
		lock.Unlock()
		if err := json.NewEncoder(os.Stdout).Encode(answer); err != nil {
			panic(err)
		}
	}
}
