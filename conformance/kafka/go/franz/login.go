// SPDX-License-Identifier: Apache-2.0

package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"os"
	"time"

	"polylog/conformance/kafka/lines"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

// logIn carries out the request that logins.py describes.
func logIn(ctx context.Context, asked *lines.Request) error {
	option, err := security(asked)
	if err != nil {
		return err
	}
	client, err := kgo.NewClient(kgo.SeedBrokers(asked.Address), kgo.DisableIdempotentWrite(), kgo.RecordRetries(0), option)
	if err != nil {
		return err
	}
	defer client.Close()
	if err := client.Ping(ctx); err != nil {
		return err
	}
	for _, waitMs := range []int{0, asked.WaitMs} {
		time.Sleep(time.Duration(waitMs) * time.Millisecond)
		if err := client.ProduceSync(ctx, &kgo.Record{Topic: asked.Topic, Value: []byte("value")}).FirstErr(); err != nil {
			return err
		}
	}
	return nil
}

func security(asked *lines.Request) (kgo.Opt, error) {
	switch asked.Mechanism {
	case "PLAIN":
		return kgo.SASL(plain.Auth{User: asked.User, Pass: asked.Secret}.AsMechanism()), nil
	case "SCRAM-SHA-256":
		return kgo.SASL(scram.Auth{User: asked.User, Pass: asked.Secret}.AsSha256Mechanism()), nil
	case "SCRAM-SHA-512":
		return kgo.SASL(scram.Auth{User: asked.User, Pass: asked.Secret}.AsSha512Mechanism()), nil
	case "OAUTHBEARER":
		return kgo.SASL(oauth.Auth{Token: asked.Secret}.AsMechanism()), nil
	}
	own, ownErr := tls.LoadX509KeyPair(asked.Secret, asked.Secret)
	authority, authorityErr := os.ReadFile(asked.Authority)
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(authority)
	config := &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{own}}
	return kgo.DialTLSConfig(config), errors.Join(ownErr, authorityErr)
}
