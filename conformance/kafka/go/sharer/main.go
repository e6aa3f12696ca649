// SPDX-License-Identifier: Apache-2.0
// A share consumer of franz-go. share_groups.py defines the JSON-lines protocol.
package main

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

type request struct {
	Do         string
	Group      string
	Topic      string
	RecordsMax int32 `json:"records_max"`
	DeadlineMs int   `json:"deadline_ms"`
	Verdicts   map[string]string
}

type answer map[string]any

var statuses = map[string]kgo.AckStatus{
	"accept": kgo.AckAccept, "release": kgo.AckRelease, "reject": kgo.AckReject, "renew": kgo.AckRenew,
}

type sharer struct {
	client *kgo.Client
	held   []*kgo.Record
	lock   sync.Mutex
	// The first failed acknowledgement since the last "settle".
	failure error
}

func (s *sharer) join(asked request) (err error) {
	options := []kgo.Opt{
		kgo.SeedBrokers(os.Args[1]), kgo.ShareGroup(asked.Group), kgo.ConsumeTopics(asked.Topic),
		kgo.ShareAckCallback(func(_ *kgo.Client, results kgo.ShareAckResults) {
			s.lock.Lock()
			defer s.lock.Unlock()
			for _, result := range results {
				s.failure = errors.Join(s.failure, result.Err)
			}
		}),
	}
	if asked.RecordsMax > 0 {
		options = append(options, kgo.ShareMaxRecords(asked.RecordsMax), kgo.ShareMaxRecordsStrict())
	}
	s.client, err = kgo.NewClient(options...)
	return err
}

func (s *sharer) poll(asked request) answer {
	within, cancel := context.WithTimeout(context.Background(), time.Duration(asked.DeadlineMs)*time.Millisecond)
	defer cancel()
	for s.held = nil; len(s.held) == 0 && within.Err() == nil; {
		s.held = s.client.PollFetches(within).Records()
	}
	records := [][]any{}
	for _, record := range s.held {
		records = append(records, []any{string(record.Value), record.DeliveryCount()})
	}
	return answer{"records": records}
}

func (s *sharer) settle(asked request) error {
	for _, record := range s.held {
		if verdict, isNamed := asked.Verdicts[string(record.Value)]; isNamed {
			record.Ack(statuses[verdict])
		}
	}
	if err := s.client.FlushAcks(context.Background()); err != nil {
		return err
	}
	s.lock.Lock()
	defer s.lock.Unlock()
	failure := s.failure
	s.failure = nil
	return failure
}

func (s *sharer) answer(asked request) (answer, error) {
	switch asked.Do {
	case "join":
		return answer{}, s.join(asked)
	case "poll":
		return s.poll(asked), nil
	case "settle":
		return answer{}, s.settle(asked)
	case "leave":
		s.client.Close()
		return answer{}, nil
	}
	return nil, fmt.Errorf("cannot do %q", asked.Do)
}

func main() {
	lines, answers, consumer := json.NewDecoder(bufio.NewReader(os.Stdin)), json.NewEncoder(os.Stdout), &sharer{}
	for {
		var asked request
		if lines.Decode(&asked) != nil {
			return
		}
		told, err := consumer.answer(asked)
		if err != nil {
			told = answer{"code": -1, "error": err.Error()}
			if refused := (*kerr.Error)(nil); errors.As(err, &refused) {
				told["code"] = refused.Code
			}
		}
		if answers.Encode(told) != nil {
			return
		}
	}
}
