package main

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
)

// patience is longer than any server of unibus lets a connection wait for its login. So a
// client without an answer after this time would have waited for ever.
const patience = time.Minute

// crowdWithin is the time after which the clients give up.
const crowdWithin = 5 * time.Minute

// Crowd is the output with --people: how long many clients need that connect at once. Each try
// ends with a connection, with an answer of the server, or unanswered.
type Crowd struct {
	Clients    int    `json:"clients"`
	Connected  int    `json:"connected"`
	Tries      int    `json:"tries"`
	Unanswered int    `json:"unanswered"`
	Why        string `json:"why,omitempty"` // the last answer that was no connection
	HalfMS     int64  `json:"half_ms"`
	LastMS     int64  `json:"last_ms"`
}

// runCrowd prints the users for unibusctl apply, if there are no urls, and else a Crowd.
func runCrowd(ctx context.Context, identity, urls, ca string, many, n int) int {
	seed, err := os.ReadFile(identity)
	if err == nil {
		var keys []nkeys.KeyPair
		if keys, err = people(seed, many); err == nil && urls == "" {
			err = printPeople(os.Stdout, keys)
		} else if err == nil {
			var c *Crowd
			if c, err = crowd(ctx, urls, ca, keys, n); err == nil {
				err = json.NewEncoder(os.Stdout).Encode(c)
			}
			if err == nil && (c.Connected < n || c.Unanswered > 0) {
				return 1
			}
		}
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "unibus-load:", err)
		return 1
	}
	return 0
}

// people derives the keys of n users from a seed.
func people(seed []byte, n int) (keys []nkeys.KeyPair, err error) {
	for i := range n {
		raw := sha256.Sum256(binary.BigEndian.AppendUint64(slices.Clone(seed), uint64(i))) //nolint:gosec // i is positive
		kp, err := nkeys.FromRawSeed(nkeys.PrefixByteUser, raw[:])
		if err != nil {
			return nil, err
		}
		keys = append(keys, kp)
	}
	return keys, nil
}

// printPeople writes the users for unibusctl apply.
func printPeople(w io.Writer, keys []nkeys.KeyPair) error {
	fmt.Fprintln(w, "users:")
	for i, kp := range keys {
		key, err := kp.PublicKey()
		if err != nil {
			return err
		}
		fmt.Fprintf(w, "  crowd%d: {key: %s}\n", i, key)
	}
	return nil
}

// crowd connects n clients at the same moment, spread over the servers, until all are
// connected or the time is over.
func crowd(ctx context.Context, urls, ca string, keys []nkeys.KeyPair, n int) (*Crowd, error) {
	roots, err := bus.Roots(ca)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, crowdWithin)
	defer cancel()
	servers := strings.Split(urls, ",")
	c := &Crowd{Clients: n}
	var mu sync.Mutex
	var back []time.Duration
	var open []*nats.Conn
	defer func() {
		for _, nc := range open {
			nc.Close()
		}
	}()
	var all sync.WaitGroup
	began := time.Now()
	for i := range n {
		all.Go(func() {
			kp := keys[i%len(keys)]
			key, _ := kp.PublicKey() // printPeople has done it too
			for ctx.Err() == nil {
				nc, err := nats.Connect(servers[i%len(servers)], nats.Nkey(key, kp.Sign), nats.Timeout(patience), nats.NoReconnect(), nats.Name("unibus-load"),
					nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}), // a try that fails is counted below
					nats.Secure(&tls.Config{MinVersion: tls.VersionTLS13, RootCAs: roots}))
				mu.Lock()
				c.Tries++
				switch {
				case err == nil:
					c.Connected++
					open, back = append(open, nc), append(back, time.Since(began))
				case errors.Is(err, nats.ErrTimeout), errors.Is(err, os.ErrDeadlineExceeded):
					c.Unanswered++
				default:
					c.Why = err.Error()
				}
				mu.Unlock()
				if err == nil {
					return
				}
				pause := time.NewTimer(time.Second + rand.N(time.Second)) //nolint:gosec // not a secret
				select {
				case <-ctx.Done():
				case <-pause.C:
				}
				pause.Stop()
			}
		})
	}
	all.Wait()
	if len(back) > 0 {
		c.HalfMS, c.LastMS = back[len(back)/2].Milliseconds(), back[len(back)-1].Milliseconds()
	}
	return c, nil
}
