// SPDX-License-Identifier: Apache-2.0

package main

import (
	"encoding/json"
	"fmt"
	"math"
	"time"

	amqp "github.com/rabbitmq/amqp091-go"
)

// value is a field value in the JSON encoding of values.py.
type value struct{ inner any }

// MarshalJSON writes a native JSON value or a single-key object.
func (v value) MarshalJSON() ([]byte, error) {
	switch inner := v.inner.(type) {
	case []byte:
		return json.Marshal(map[string][]byte{"bytes": inner})
	case time.Time:
		return json.Marshal(map[string]int64{"time": inner.Unix()})
	case amqp.Table:
		return json.Marshal(map[string]any{"table": values(inner)})
	case []any:
		all := make([]value, len(inner))
		for index, each := range inner {
			all[index] = value{each}
		}
		return json.Marshal(all)
	}
	return json.Marshal(v.inner)
}

// UnmarshalJSON is the inverse of MarshalJSON.
func (v *value) UnmarshalJSON(text []byte) error {
	var raw any
	if err := json.Unmarshal(text, &raw); err != nil {
		return err
	}
	switch raw := raw.(type) {
	case float64:
		v.inner = raw
		if raw == math.Trunc(raw) {
			v.inner = int64(raw)
			if raw == float64(int32(raw)) {
				v.inner = int32(raw)
			}
		}
	case []any:
		var all []value
		if err := json.Unmarshal(text, &all); err != nil {
			return err
		}
		array := make([]any, len(all))
		for index, each := range all {
			array[index] = each.inner
		}
		v.inner = array
	case map[string]any:
		var object struct {
			Bytes *[]byte           `json:"bytes"`
			Time  *int64            `json:"time"`
			Table *map[string]value `json:"table"`
		}
		if err := json.Unmarshal(text, &object); err != nil {
			return err
		}
		switch {
		case object.Bytes != nil:
			v.inner = *object.Bytes
		case object.Time != nil:
			v.inner = time.Unix(*object.Time, 0)
		case object.Table != nil:
			v.inner = table(*object.Table)
		default:
			return fmt.Errorf("not a value: %s", text)
		}
	default:
		v.inner = raw
	}
	return nil
}

func table(fields map[string]value) amqp.Table {
	if fields == nil {
		return nil
	}
	all := amqp.Table{}
	for name, each := range fields {
		all[name] = each.inner
	}
	return all
}

func values(fields amqp.Table) map[string]value {
	if fields == nil {
		return nil
	}
	all := map[string]value{}
	for name, each := range fields {
		all[name] = value{each}
	}
	return all
}

type properties struct {
	ContentType     string           `json:"content_type,omitempty"`
	ContentEncoding string           `json:"content_encoding,omitempty"`
	Headers         map[string]value `json:"headers,omitempty"`
	DeliveryMode    uint8            `json:"delivery_mode,omitempty"`
	Priority        uint8            `json:"priority,omitempty"`
	CorrelationID   string           `json:"correlation_id,omitempty"`
	ReplyTo         string           `json:"reply_to,omitempty"`
	Expiration      string           `json:"expiration,omitempty"`
	MessageID       string           `json:"message_id,omitempty"`
	Timestamp       int64            `json:"timestamp,omitempty"`
	Type            string           `json:"type,omitempty"`
	UserID          string           `json:"user_id,omitempty"`
	AppID           string           `json:"app_id,omitempty"`
}

type message struct {
	Body        []byte     `json:"body"`
	Properties  properties `json:"properties"`
	Exchange    string     `json:"exchange"`
	Key         string     `json:"key"`
	Mandatory   bool       `json:"mandatory"`
	Redelivered bool       `json:"redelivered"`
	Tag         uint64     `json:"tag"`
	Consumer    string     `json:"consumer"`
	Left        *uint32    `json:"left"`
	Code        uint16     `json:"code"`
	Text        string     `json:"text"`
}

func (m message) publishing() amqp.Publishing {
	p := m.Properties
	when := time.Time{}
	if p.Timestamp != 0 {
		when = time.Unix(p.Timestamp, 0)
	}
	return amqp.Publishing{
		Headers: table(p.Headers), ContentType: p.ContentType, ContentEncoding: p.ContentEncoding, DeliveryMode: p.DeliveryMode,
		Priority: p.Priority, CorrelationId: p.CorrelationID, ReplyTo: p.ReplyTo, Expiration: p.Expiration, MessageId: p.MessageID,
		Timestamp: when, Type: p.Type, UserId: p.UserID, AppId: p.AppID, Body: m.Body,
	}
}

func seconds(when time.Time) int64 {
	if when.IsZero() {
		return 0
	}
	return when.Unix()
}

func fromDelivery(d amqp.Delivery) message {
	return message{
		Body: body(d.Body), Exchange: d.Exchange, Key: d.RoutingKey, Redelivered: d.Redelivered, Tag: d.DeliveryTag, Consumer: d.ConsumerTag,
		Properties: properties{
			d.ContentType, d.ContentEncoding, values(d.Headers), d.DeliveryMode, d.Priority, d.CorrelationId, d.ReplyTo, d.Expiration,
			d.MessageId, seconds(d.Timestamp), d.Type, d.UserId, d.AppId,
		},
	}
}

func fromReturn(r amqp.Return) message {
	return message{
		Body: body(r.Body), Exchange: r.Exchange, Key: r.RoutingKey, Code: r.ReplyCode, Text: r.ReplyText,
		Properties: properties{
			r.ContentType, r.ContentEncoding, values(r.Headers), r.DeliveryMode, r.Priority, r.CorrelationId, r.ReplyTo, r.Expiration,
			r.MessageId, seconds(r.Timestamp), r.Type, r.UserId, r.AppId,
		},
	}
}

// body replaces the nil that the library returns for an empty message.
func body(bytes []byte) []byte {
	if bytes == nil {
		return []byte{}
	}
	return bytes
}
