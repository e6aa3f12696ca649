// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"polylog/conformance/kafka/lines"

	"github.com/twmb/franz-go/pkg/kgo"
)

// writers are the transactional producers that `LineWriter` in clients/line_program.py drives.
type writers map[string]*kgo.Client

func (all writers) answer(ctx context.Context, address string, asked *lines.Request) error {
	client := all[asked.Producer]
	switch asked.Do {
	case "writer_open":
		options := []kgo.Opt{kgo.SeedBrokers(address), kgo.TransactionalID(asked.Name), kgo.RecordPartitioner(kgo.ManualPartitioner())}
		if asked.TimeoutMs > 0 {
			options = append(options, kgo.TransactionTimeout(time.Duration(asked.TimeoutMs)*time.Millisecond))
		}
		client, err := kgo.NewClient(options...)
		if err == nil {
			all[asked.Producer] = client
			_, _, err = client.ProducerID(ctx)
		}
		return err
	case "writer_begin":
		return client.BeginTransaction()
	case "writer_write":
		return client.ProduceSync(ctx, &kgo.Record{Topic: asked.Topic, Partition: asked.Partition, Value: asked.Value}).FirstErr()
	case "writer_commit":
		return client.EndTransaction(ctx, kgo.TryCommit)
	case "writer_abort":
		return client.EndTransaction(ctx, kgo.TryAbort)
	case "writer_close":
		client.Close()
		delete(all, asked.Producer)
		return nil
	}
	return fmt.Errorf("cannot do %q", asked.Do)
}

// loop is the consume-transform-produce loop that loops.py describes. Any error ends the loop.
func loop(arguments []string) error {
	address, input, output := arguments[0], arguments[1], arguments[2]
	timeoutMs, err := strconv.Atoi(arguments[3])
	if err != nil {
		return err
	}
	session, err := kgo.NewGroupTransactSession(
		kgo.SeedBrokers(address), kgo.TransactionalID(output), kgo.TransactionTimeout(time.Duration(timeoutMs)*time.Millisecond),
		kgo.ConsumerGroup(output), kgo.InstanceID(output), kgo.ConsumeTopics(input), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.RecordPartitioner(kgo.ManualPartitioner()),
	)
	if err != nil {
		return err
	}
	ctx := context.Background()
	for count := 0; ; count++ {
		fetches := session.PollFetches(ctx)
		if err := errors.Join(fetches.Err(), session.Begin()); err != nil {
			return err
		}
		prefix, outcome := "out ", kgo.TryCommit
		if count%3 == 0 {
			prefix, outcome = "aborted ", kgo.TryAbort
		}
		var outputs []*kgo.Record
		for _, each := range fetches.Records() {
			outputs = append(outputs, &kgo.Record{Topic: output, Partition: each.Partition, Key: each.Key, Value: append([]byte(prefix), each.Value...)})
		}
		if err := session.ProduceSync(ctx, outputs...).FirstErr(); err != nil {
			return err
		}
		// After an abort, the session returns to the committed offsets.
		if _, err := session.End(ctx, outcome); err != nil {
			return err
		}
	}
}
