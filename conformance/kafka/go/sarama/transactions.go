// SPDX-License-Identifier: Apache-2.0

package main

import (
	"fmt"
	"time"

	"polylog/conformance/kafka/lines"

	"github.com/IBM/sarama"
)

// writers are the transactional producers that `LineWriter` in clients/line_program.py drives.
type writers map[string]sarama.SyncProducer

func (all writers) answer(address string, asked *lines.Request) error {
	producer := all[asked.Producer]
	switch asked.Do {
	case "writer_open":
		producer, err := sarama.NewSyncProducer([]string{address}, transactional(asked))
		all[asked.Producer] = producer
		return err
	case "writer_begin":
		return producer.BeginTxn()
	case "writer_write":
		_, _, err := producer.SendMessage(&sarama.ProducerMessage{Topic: asked.Topic, Partition: asked.Partition, Value: encoder(asked.Value)})
		return err
	case "writer_stage":
		offsets := []*sarama.PartitionOffsetMetadata{{Partition: asked.Partition, Offset: asked.Offset}}
		return producer.AddOffsetsToTxn(map[string][]*sarama.PartitionOffsetMetadata{asked.Topic: offsets}, asked.Group)
	case "writer_commit":
		return producer.CommitTxn()
	case "writer_abort":
		return producer.AbortTxn()
	case "writer_close":
		delete(all, asked.Producer)
		return producer.Close()
	}
	return fmt.Errorf("cannot do %q", asked.Do)
}

// transactional returns the defaults, with the settings that Sarama demands of a synchronous, transactional producer.
func transactional(asked *lines.Request) *sarama.Config {
	config := sarama.NewConfig()
	config.Producer.Transaction.ID = asked.Name
	config.Producer.Idempotent = true
	config.Producer.RequiredAcks = sarama.WaitForAll
	config.Producer.Return.Successes = true
	config.Producer.Partitioner = sarama.NewManualPartitioner
	config.Net.MaxOpenRequests = 1
	if asked.TimeoutMs > 0 {
		config.Producer.Transaction.Timeout = time.Duration(asked.TimeoutMs) * time.Millisecond
	}
	return config
}
