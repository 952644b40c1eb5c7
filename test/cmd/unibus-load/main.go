// Unibus-load measures how a rolling restart, a rotation or a node failure affects clients. It sends messages in a room from
// unmodified nats.go clients until it receives SIGTERM or SIGINT, then prints the results as one line of JSON.
//
// With --people, it instead connects many clients simultaneously and exits (see StormReport).
//
// It exits with code 0 if every client ends up connected and receiving its own messages, 2 for a usage error, and 1
// otherwise.
package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"os"
	"os/signal"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/sig"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/bus/wire/userfile"
)

// maxIdle is how long a client may receive nothing at the end and still counts as
// connected.
const maxIdle = 3 * time.Second

// Report is the output. A gap is the time between two of its own messages that a
// client received. It includes every cause of a delay.
type Report struct {
	Clients    int    `json:"clients"`
	Lost       int    `json:"lost"`       // clients that do not receive their own messages at the end
	Received   int    `json:"heard"`      // own messages that all clients have received
	Reconnects uint64 `json:"reconnects"` // of all clients
	Denials    int    `json:"denials"`    // connects answered with an authorization error
	LongestMS  int64  `json:"longest_gap_ms"`
	MedianMS   int64  `json:"median_longest_gap_ms"` // of the longest gap of each client
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGINT, syscall.SIGTERM)
	defer stop()
	os.Exit(run(ctx, os.Args[1:]))
}

func run(ctx context.Context, args []string) int {
	flags := flag.NewFlagSet("unibus-load", flag.ContinueOnError)
	urls := flags.String("nats-url", "", "comma list of servers")
	ca := flags.String("ca", "", "file of the CA of their certificates")
	identity := flags.String("identity", "", "file of the user's seed")
	room := flags.String("room", "", "room in which the user may write")
	n := flags.Int("clients", 30, "number of connections, at most 50")
	interval := flags.Duration("every", 100*time.Millisecond, "pause between two messages of a client")
	userCount := flags.Int("people", 0, "connect the clients at once, as that many users with keys of their own")
	err := flags.Parse(args)
	hasTarget := *userCount != 0 || (*urls != "" && *room != "")
	if err != nil || *identity == "" || !hasTarget {
		flags.Usage()
		return 2
	}
	if *userCount > 0 {
		return runConnectStorm(ctx, *identity, *urls, *ca, *userCount, *n)
	}
	report, err := runLoad(ctx, *urls, *ca, *identity, bus.RoomID(*room), *n, *interval)
	if err != nil {
		fmt.Fprintln(os.Stderr, "unibus-load:", err)
		return 1
	}
	if err := json.NewEncoder(os.Stdout).Encode(report); err != nil || report.Lost > 0 {
		return 1
	}
	return 0
}

func runLoad(ctx context.Context, urls, ca, identity string, room bus.RoomID, n int, interval time.Duration) (*Report, error) {
	seed, err := os.ReadFile(identity)
	if err != nil {
		return nil, err
	}
	user, err := sig.ParseIdentity(seed)
	if err != nil {
		return nil, err
	}
	clients := make([]*client, n)
	for i := range clients {
		c := &client{subject: protocol.RoomSubject(room, user.Key(), fmt.Sprintf("load.%d", i))}
		clients[i] = c
		opts := []nats.Option{
			nats.Nkey(user.Key().NKey(), user.Sign), nats.CustomInboxPrefix(protocol.InboxPrefix(user.Key())), nats.Name("unibus-load"),
			nats.MaxReconnects(-1), nats.IgnoreAuthErrorAbort(), nats.ReconnectWait(250 * time.Millisecond),
			nats.ReconnectJitter(250*time.Millisecond, 250*time.Millisecond), nats.ReconnectBufSize(-1), nats.Timeout(5 * time.Second),
			nats.ErrorHandler(c.handleError), nats.ReconnectErrHandler(func(nc *nats.Conn, err error) { c.handleError(nc, nil, err) }),
		}
		if ca != "" {
			// The CA is read at each connect, because it may be rotated while this
			// program runs.
			opts = append(opts, nats.Secure(&tls.Config{MinVersion: tls.VersionTLS13}),
				nats.ClientTLSConfig(nil, func() (*x509.CertPool, error) { return userfile.LoadRootCAs(ca) }))
		}
		if c.nc, err = nats.Connect(urls, opts...); err != nil {
			return nil, err
		}
		defer c.nc.Close()
		if _, err := c.nc.Subscribe(c.subject, c.handleMessage); err != nil {
			return nil, err
		}
	}
	fmt.Fprintf(os.Stderr, "unibus-load: %d clients talk in %s\n", n, room)
	var publishers sync.WaitGroup
	for _, c := range clients {
		publishers.Go(func() { c.publishLoop(ctx, interval) })
	}
	publishers.Wait()
	return buildReport(clients, time.Now()), nil
}

// client receives only its own messages.
type client struct {
	nc      *nats.Conn
	subject string

	mu           sync.Mutex
	lastReceived time.Time
	received     int
	longestGap   time.Duration
	denials      int
}

func (c *client) publishLoop(ctx context.Context, interval time.Duration) {
	tick := time.NewTicker(interval)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
			_ = c.nc.Publish(c.subject, nil) // a message that is not sent shows as a gap
		}
	}
}

func (c *client) handleMessage(*nats.Msg) {
	c.mu.Lock()
	defer c.mu.Unlock()
	now := time.Now()
	if c.received++; c.received > 1 {
		c.longestGap = max(c.longestGap, now.Sub(c.lastReceived))
	}
	c.lastReceived = now
}

func (c *client) handleError(_ *nats.Conn, _ *nats.Subscription, err error) {
	if errors.Is(err, nats.ErrAuthorization) {
		c.mu.Lock()
		c.denials++
		c.mu.Unlock()
	}
}

func buildReport(clients []*client, now time.Time) *Report {
	r := &Report{Clients: len(clients)}
	longest := make([]time.Duration, 0, len(clients))
	for _, c := range clients {
		c.mu.Lock()
		quiet := now.Sub(c.lastReceived)
		if !c.nc.IsConnected() || quiet > maxIdle {
			r.Lost++
		}
		longest = append(longest, max(c.longestGap, quiet))
		r.Received += c.received
		r.Denials += c.denials
		c.mu.Unlock()
		r.Reconnects += c.nc.Stats().Reconnects
	}
	slices.Sort(longest)
	if len(longest) > 0 {
		r.LongestMS = longest[len(longest)-1].Milliseconds()
		r.MedianMS = longest[len(longest)/2].Milliseconds()
	}
	return r
}
