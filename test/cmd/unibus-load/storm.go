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

	"unibus.internal/bus/wire/userfile"
)

// connectTimeout is longer than any server of unibus lets a connection wait for its login. So a
// client without an answer after this time would have waited for ever.
const connectTimeout = time.Minute

// stormTimeout is the time after which the clients give up.
const stormTimeout = 5 * time.Minute

// StormReport is the output with --people: how long many clients take to connect at once. Each attempt ends
// with a connection, an error from the server, or a timeout.
type StormReport struct {
	Clients    int    `json:"clients"`
	Connected  int    `json:"connected"`
	Tries      int    `json:"tries"`
	Unanswered int    `json:"unanswered"`
	LastError  string `json:"why,omitempty"` // the last error from a server
	HalfMS     int64  `json:"half_ms"`
	LastMS     int64  `json:"last_ms"`
}

// runConnectStorm prints the users for unibusctl apply, if there are no urls, and otherwise a StormReport.
func runConnectStorm(ctx context.Context, identity, urls, ca string, userCount, n int) int {
	seed, err := os.ReadFile(identity)
	if err == nil {
		var keys []nkeys.KeyPair
		if keys, err = deriveUserKeys(seed, userCount); err == nil && urls == "" {
			err = printUsers(os.Stdout, keys)
		} else if err == nil {
			var report *StormReport
			if report, err = connectAll(ctx, urls, ca, keys, n); err == nil {
				err = json.NewEncoder(os.Stdout).Encode(report)
			}
			if err == nil && (report.Connected < n || report.Unanswered > 0) {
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

// deriveUserKeys derives the keys of n users from a seed.
func deriveUserKeys(seed []byte, n int) (keys []nkeys.KeyPair, err error) {
	for i := range n {
		raw := sha256.Sum256(binary.BigEndian.AppendUint64(slices.Clone(seed), uint64(i)))
		kp, err := nkeys.FromRawSeed(nkeys.PrefixByteUser, nkeys.AlgEd25519, raw[:])
		if err != nil {
			return nil, err
		}
		keys = append(keys, kp)
	}
	return keys, nil
}

// printUsers writes the users for unibusctl apply.
func printUsers(w io.Writer, keys []nkeys.KeyPair) error {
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

// connectAll connects n clients at the same moment, spread over the servers, until all are
// connected or the time is over.
func connectAll(ctx context.Context, urls, ca string, keys []nkeys.KeyPair, n int) (*StormReport, error) {
	roots, err := userfile.LoadRootCAs(ca)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(ctx, stormTimeout)
	defer cancel()
	servers := strings.Split(urls, ",")
	report := &StormReport{Clients: n}
	var mu sync.Mutex
	var connectTimes []time.Duration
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
			key, _ := kp.PublicKey() // already succeeded in printUsers
			for ctx.Err() == nil {
				nc, err := nats.Connect(servers[i%len(servers)], nats.Nkey(key, kp.Sign), nats.Timeout(connectTimeout),
					nats.NoReconnect(), nats.Name("unibus-load"),
					nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}), // a try that fails is counted below
					nats.Secure(&tls.Config{MinVersion: tls.VersionTLS13, RootCAs: roots}))
				mu.Lock()
				report.Tries++
				switch {
				case err == nil:
					report.Connected++
					open = append(open, nc)
					connectTimes = append(connectTimes, time.Since(began))
				case errors.Is(err, nats.ErrTimeout), errors.Is(err, os.ErrDeadlineExceeded):
					report.Unanswered++
				default:
					report.LastError = err.Error()
				}
				mu.Unlock()
				if err == nil {
					return
				}
				pause := time.NewTimer(time.Second + rand.N(time.Second))
				select {
				case <-ctx.Done():
				case <-pause.C:
				}
				pause.Stop()
			}
		})
	}
	all.Wait()
	if len(connectTimes) > 0 {
		report.HalfMS = connectTimes[len(connectTimes)/2].Milliseconds()
		report.LastMS = connectTimes[len(connectTimes)-1].Milliseconds()
	}
	return report, nil
}
