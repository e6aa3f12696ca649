// SPDX-License-Identifier: Apache-2.0

// Program amqp091 drives amqp091-go with the JSON-lines protocol of client.py.
package main

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"sync"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// Request holds the fields of all requests.
type Request struct {
	Do          string           `json:"do"`
	Host        string           `json:"host"`
	Port        int              `json:"port"`
	User        string           `json:"user"`
	Password    string           `json:"password"`
	Vhost       string           `json:"vhost"`
	HeartbeatS  int              `json:"heartbeat_s"`
	Name        string           `json:"name"`
	Channel     int              `json:"channel"`
	Mode        string           `json:"mode"`
	Exchange    string           `json:"exchange"`
	Type        string           `json:"type"`
	Queue       string           `json:"queue"`
	Passive     bool             `json:"passive"`
	Durable     bool             `json:"durable"`
	Exclusive   bool             `json:"exclusive"`
	AutoDelete  bool             `json:"auto_delete"`
	Internal    bool             `json:"internal"`
	IfUnused    bool             `json:"if_unused"`
	IfEmpty     bool             `json:"if_empty"`
	Arguments   map[string]value `json:"arguments"`
	Destination string           `json:"destination"`
	Source      string           `json:"source"`
	Key         string           `json:"key"`
	Messages    []message        `json:"messages"`
	DeadlineMs  int64            `json:"deadline_ms"`
	Count       int              `json:"count"`
	Everywhere  bool             `json:"everywhere"`
	Consumer    string           `json:"consumer"`
	NoAck       bool             `json:"no_ack"`
	Tag         uint64           `json:"tag"`
	Multiple    bool             `json:"multiple"`
	Requeue     bool             `json:"requeue"`
}

// Answer to a request.
type Answer map[string]any

// channel buffers a channel's events until a request takes them.
type channel struct {
	*amqp.Channel
	confirms   []*amqp.DeferredConfirmation
	deliveries queue[message]
	returned   queue[message]
	cancelled  queue[string]
	closed     queue[*amqp.Error]
}

type program struct {
	connection *amqp.Connection
	closed     queue[*amqp.Error]
	channels   map[int]*channel
}

// queue buffers items that the library pushes.
type queue[T any] struct {
	mutex sync.Mutex
	items []T
	news  chan struct{}
}

func (q *queue[T]) init() { q.news = make(chan struct{}, 1) }

func (q *queue[T]) put(item T) {
	q.mutex.Lock()
	q.items = append(q.items, item)
	q.mutex.Unlock()
	select {
	case q.news <- struct{}{}:
	default:
	}
}

// take waits for `count` items, and returns fewer on timeout.
func (q *queue[T]) take(count int, deadlineMs int64) []T {
	end := time.After(time.Duration(deadlineMs) * time.Millisecond)
	for {
		q.mutex.Lock()
		if len(q.items) >= count {
			some := append([]T{}, q.items[:count]...)
			q.items = q.items[count:]
			q.mutex.Unlock()
			return some
		}
		q.mutex.Unlock()
		select {
		case <-q.news:
		case <-end:
			q.mutex.Lock()
			defer q.mutex.Unlock()
			some := append([]T{}, q.items...)
			q.items = nil
			return some
		}
	}
}

// follow copies items from a library channel into a queue.
func follow[F, T any](from <-chan F, to *queue[T], as func(F) T) {
	go func() {
		for each := range from {
			to.put(as(each))
		}
	}()
}

func same[T any](each T) T { return each }

func (p *program) connect(asked *Request) error {
	config := amqp.Config{
		SASL:       []amqp.Authentication{&amqp.PlainAuth{Username: asked.User, Password: asked.Password}},
		Vhost:      asked.Vhost,
		Heartbeat:  time.Duration(asked.HeartbeatS) * time.Second,
		Properties: amqp.Table{"connection_name": asked.Name},
	}
	connection, err := amqp.DialConfig(fmt.Sprintf("amqp://%s:%d/", asked.Host, asked.Port), config)
	if err != nil {
		return err
	}
	p.connection, p.channels, p.closed = connection, map[int]*channel{}, queue[*amqp.Error]{}
	p.closed.init()
	follow(connection.NotifyClose(make(chan *amqp.Error, 1)), &p.closed, same)
	return nil
}

func (p *program) open(number int, mode string) error {
	inner, err := p.connection.Channel()
	if err != nil {
		return err
	}
	ch := &channel{Channel: inner}
	ch.deliveries.init()
	ch.returned.init()
	ch.cancelled.init()
	ch.closed.init()
	follow(inner.NotifyReturn(make(chan amqp.Return, 16)), &ch.returned, fromReturn)
	follow(inner.NotifyCancel(make(chan string, 16)), &ch.cancelled, same)
	follow(inner.NotifyClose(make(chan *amqp.Error, 1)), &ch.closed, same)
	p.channels[number] = ch
	switch mode {
	case "confirm":
		return inner.Confirm(false)
	case "tx":
		return inner.Tx()
	}
	return nil
}

func (ch *channel) publish(messages []message) error {
	for _, each := range messages {
		confirm, err := ch.PublishWithDeferredConfirm(each.Exchange, each.Key, each.Mandatory, false, each.publishing())
		if err != nil {
			return err
		}
		if confirm != nil {
			ch.confirms = append(ch.confirms, confirm)
		}
	}
	return nil
}

func (ch *channel) settled(deadlineMs int64) []string {
	end := time.After(time.Duration(deadlineMs) * time.Millisecond)
	outcomes := []string{}
	for _, each := range ch.confirms {
		select {
		case <-each.Done():
			outcomes = append(outcomes, map[bool]string{true: "ack", false: "nack"}[each.Acked()])
		case <-end:
			return outcomes
		}
	}
	ch.confirms = nil
	return outcomes
}

func closing(errors []*amqp.Error, told Answer) {
	told["code"], told["text"] = 0, ""
	if len(errors) > 0 {
		told["code"], told["text"] = errors[0].Code, errors[0].Reason
	}
}

func declared(queue amqp.Queue, told Answer) {
	told["queue"], told["messages"], told["consumers"] = queue.Name, queue.Messages, queue.Consumers
}

func (p *program) answer(asked *Request, told Answer) error {
	switch asked.Do {
	case "version":
		told["version"] = version("github.com/rabbitmq/amqp091-go")
		return nil
	case "connect":
		return p.connect(asked)
	case "close":
		err := p.connection.Close()
		if errors.Is(err, amqp.ErrClosed) {
			return nil
		}
		return err
	case "channel":
		return p.open(asked.Channel, asked.Mode)
	}
	if asked.Do == "closed" && asked.Channel == 0 {
		closing(p.closed.take(1, asked.DeadlineMs), told)
		return nil
	}
	ch, arguments := p.channels[asked.Channel], table(asked.Arguments)
	var err error
	switch asked.Do {
	case "close_channel":
		err = ch.Close()
	case "exchange_declare":
		declare := ch.ExchangeDeclare
		if asked.Passive {
			declare = ch.ExchangeDeclarePassive
		}
		err = declare(asked.Exchange, asked.Type, asked.Durable, asked.AutoDelete, asked.Internal, false, arguments)
	case "exchange_delete":
		err = ch.ExchangeDelete(asked.Exchange, asked.IfUnused, false)
	case "exchange_bind":
		err = ch.ExchangeBind(asked.Destination, asked.Key, asked.Source, false, arguments)
	case "exchange_unbind":
		err = ch.ExchangeUnbind(asked.Destination, asked.Key, asked.Source, false, arguments)
	case "queue_declare":
		declare := ch.QueueDeclare
		if asked.Passive {
			declare = ch.QueueDeclarePassive
		}
		var queue amqp.Queue
		queue, err = declare(asked.Queue, asked.Durable, asked.AutoDelete, asked.Exclusive, false, arguments)
		declared(queue, told)
	case "queue_bind":
		err = ch.QueueBind(asked.Queue, asked.Key, asked.Exchange, false, arguments)
	case "queue_unbind":
		err = ch.QueueUnbind(asked.Queue, asked.Key, asked.Exchange, arguments)
	case "queue_purge":
		told["messages"], err = ch.QueuePurge(asked.Queue, false)
	case "queue_delete":
		told["messages"], err = ch.QueueDelete(asked.Queue, asked.IfUnused, asked.IfEmpty, false)
	case "publish":
		err = ch.publish(asked.Messages)
	case "settled":
		told["outcomes"] = ch.settled(asked.DeadlineMs)
	case "returned":
		told["messages"] = ch.returned.take(asked.Count, asked.DeadlineMs)
	case "qos":
		err = ch.Qos(asked.Count, 0, asked.Everywhere)
	case "consume":
		tag := asked.Consumer
		if tag == "" {
			// The library never asks the broker for a tag, so generate one here.
			tag = fmt.Sprintf("%s-%d", asked.Queue, time.Now().UnixNano())
		}
		var deliveries <-chan amqp.Delivery
		deliveries, err = ch.Consume(asked.Queue, tag, asked.NoAck, asked.Exclusive, false, false, arguments)
		if err == nil {
			follow(deliveries, &ch.deliveries, fromDelivery)
		}
		told["consumer"] = tag
	case "cancel":
		err = ch.Cancel(asked.Consumer, false)
	case "take":
		told["messages"] = ch.deliveries.take(asked.Count, asked.DeadlineMs)
	case "get":
		delivery, there, failed := ch.Get(asked.Queue, asked.NoAck)
		err = failed
		told["message"] = nil
		if there {
			message := fromDelivery(delivery)
			message.Left = &delivery.MessageCount
			told["message"] = message
		}
	case "ack":
		err = ch.Ack(asked.Tag, asked.Multiple)
	case "nack":
		err = ch.Nack(asked.Tag, asked.Multiple, asked.Requeue)
	case "reject":
		err = ch.Reject(asked.Tag, asked.Requeue)
	case "recover":
		err = ch.Recover(true)
	case "tx_commit":
		err = ch.TxCommit()
	case "tx_rollback":
		err = ch.TxRollback()
	case "cancelled":
		told["consumer"] = nil
		if tags := ch.cancelled.take(1, asked.DeadlineMs); len(tags) > 0 {
			told["consumer"] = tags[0]
		}
	case "closed":
		closing(ch.closed.take(1, asked.DeadlineMs), told)
	default:
		err = fmt.Errorf("cannot do %q", asked.Do)
	}
	return err
}

func refused(err error) Answer {
	var closed *amqp.Error
	if errors.As(err, &closed) {
		return Answer{"code": closed.Code, "error": closed.Reason}
	}
	return Answer{"code": -1, "error": err.Error()}
}

// version returns the version of a module in this build.
func version(path string) string {
	info, _ := debug.ReadBuildInfo()
	for _, module := range info.Deps {
		if module.Path == path {
			return module.Version
		}
	}
	return "unknown"
}

func main() {
	program := &program{}
	requests := json.NewDecoder(bufio.NewReaderSize(os.Stdin, 1<<20))
	answers := json.NewEncoder(os.Stdout)
	for {
		var asked Request
		if err := requests.Decode(&asked); err != nil {
			return
		}
		told := Answer{}
		if err := program.answer(&asked, told); err != nil {
			told = refused(err)
		}
		if err := answers.Encode(told); err != nil {
			panic(err)
		}
	}
}
