package cluster

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"
)

const (
	// linkSegmentBytes is the most that a connection sends before the others get their turn.
	linkSegmentBytes = 16 << 10
	// linkQueueTime is how far a sender may be ahead of the link. It keeps the link busy while the relay waits for CPU.
	linkQueueTime = 50 * time.Millisecond
	// maxSegmentsInFlight is the receive window of a connection.
	maxSegmentsInFlight = 4096
)

// Link simulates a slow, distant network between a client and a cluster's NATS ports. All its connections share one
// bandwidth limit in each direction. It relays TCP, so it doesn't need root, but it has no slow start and never loses a
// packet.
type Link struct {
	c           *Cluster
	roundTrip   time.Duration
	up, down    *direction
	urls        map[int]string // by node
	sourcePorts sync.Map       // the ports from which the link has connected to a node
}

// direction is one half of a Link.
type direction struct {
	delay         time.Duration
	bitsPerSecond int64

	mu        sync.Mutex
	busyUntil time.Time
	bytes     int64
}

// StartLink starts a simulated network link to every node's NATS port, with the given round-trip time and bandwidth.
// The link lasts until the test ends.
func (c *Cluster) StartLink(roundTrip time.Duration, bitsPerSecond int64) *Link {
	c.t.Helper()
	l := &Link{
		c: c, roundTrip: roundTrip, urls: map[int]string{},
		up:   &direction{delay: roundTrip / 2, bitsPerSecond: bitsPerSecond},
		down: &direction{delay: roundTrip / 2, bitsPerSecond: bitsPerSecond},
	}

	for _, i := range c.Nodes() {
		l.urls[i] = "tls://" + l.RelayTo(c.hostPort(i, c.Ports[i-1].NATS))
	}
	return l
}

// RelayTo starts a TCP relay that forwards connections to target through the simulated link, until the test ends. It
// returns the relay's address, which is on the same host as target.
func (l *Link) RelayTo(target string) (address string) {
	t := l.c.t
	t.Helper()
	ctx := t.Context()

	host, _, _ := net.SplitHostPort(target)
	listener, err := new(net.ListenConfig).Listen(ctx, "tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = listener.Close() })

	go func() {
		for {
			client, err := listener.Accept()
			if err != nil {
				return
			}
			go l.relay(ctx, client, target)
		}
	}()
	return listener.Addr().String()
}

// NATSURL returns the URL that reaches node i through the link. A client needs nats.IgnoreDiscoveredServers to stay on
// the link.
func (l *Link) NATSURL(i int) string { return l.urls[i] }

// Bytes returns how many bytes the link has carried to and from the cluster.
func (l *Link) Bytes() (up, down int64) { return l.up.carried(), l.down.carried() }

// CLI runs unibusctl --direct through the simulated link, and fails the test if any unibusctl bypassed the link.
func (l *Link) CLI(args ...string) Result {
	l.c.t.Helper()
	began := time.Now()
	env := map[string]string{"UNIBUS_NATS_URL": l.c.URLs(l.NATSURL), "UNIBUS_API_URL": ""}
	result := l.c.CLIEnvironment(env, nil, append([]string{"--direct"}, args...)...)

	// The servers announce their real addresses inside TLS, where the relay can't rewrite them. So ask each server
	// afterwards who connected.
	for _, i := range l.c.Nodes() {
		if !l.c.Alive(i, NATS) {
			continue
		}
		if err := l.checkNoBypass(i, began); err != nil {
			l.c.t.Errorf("%s: %v", l.c.Node(i), err)
		}
	}
	return result
}

// checkNoBypass returns an error if a unibusctl has connected to node i since the given time without going through the
// link. It compares the source ports of the server's open and closed connections with those that the relay used.
func (l *Link) checkNoBypass(i int, since time.Time) error {
	request, err := http.NewRequestWithContext(l.c.t.Context(), http.MethodGet,
		l.c.MonitorURL(i)+"/connz?state=all&limit=20000", nil)
	if err != nil {
		return err
	}
	response, err := http.DefaultClient.Do(request)
	if err != nil {
		return err
	}
	defer func() { _ = response.Body.Close() }()

	var page struct {
		Connections []struct {
			Name  string    `json:"name"`
			Port  int       `json:"port"`
			Start time.Time `json:"start"`
		} `json:"connections"`
	}
	if err := json.NewDecoder(response.Body).Decode(&page); err != nil {
		return err
	}

	for _, conn := range page.Connections {
		if _, isRelayed := l.sourcePorts.Load(conn.Port); !isRelayed && conn.Start.After(since) &&
			strings.HasPrefix(conn.Name, "unibusctl") {
			return fmt.Errorf("%q has connected beside the link", conn.Name)
		}
	}
	return nil
}

// relay connects to address and forwards traffic between it and client, with the link's delay and bandwidth, until
// either side closes.
func (l *Link) relay(ctx context.Context, client net.Conn, address string) {
	defer func() { _ = client.Close() }()
	Wait(ctx, l.roundTrip*3/2) // simulate the TCP handshake, whose last packet reaches the server after 1.5 round trips
	server, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return
	}
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()

	// Remember the source port, so that checkNoBypass recognises this connection.
	if source, ok := server.LocalAddr().(*net.TCPAddr); ok {
		l.sourcePorts.Store(source.Port, true)
	}

	go l.up.copy(ctx, server, client)
	l.down.copy(ctx, client, server)
}

// copy forwards data between two connections, delaying it by the link's latency and bandwidth. When from is closed and
// all its data is delivered, it closes to.
func (d *direction) copy(ctx context.Context, to, from net.Conn) {
	type segment struct {
		data    []byte
		arrival time.Time
	}
	inFlight := make(chan segment, maxSegmentsInFlight)

	// Read segments, and work out when each one should arrive.
	go func() {
		defer close(inFlight)
		for {
			data := make([]byte, linkSegmentBytes)
			n, err := from.Read(data)
			if err != nil {
				return
			}
			sentAt := d.reserve(n)
			inFlight <- segment{data[:n], sentAt.Add(d.delay)}
			Wait(ctx, time.Until(sentAt)-linkQueueTime) // slow the sender down to the link's speed
		}
	}()

	// Deliver each segment at its arrival time.
	for s := range inFlight {
		Wait(ctx, time.Until(s.arrival))
		_, _ = to.Write(s.data) // the other direction notices a closed connection
	}
	_ = to.Close()
}

// reserve queues bytes behind the data that is already waiting for the link, and returns the time at which the last
// byte will have been sent.
func (d *direction) reserve(bytes int) time.Time {
	d.mu.Lock()
	defer d.mu.Unlock()

	if now := time.Now(); d.busyUntil.Before(now) {
		d.busyUntil = now
	}
	d.bytes += int64(bytes)
	d.busyUntil = d.busyUntil.Add(time.Duration(8*bytes) * time.Second / time.Duration(d.bitsPerSecond))
	return d.busyUntil
}

func (d *direction) carried() int64 {
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.bytes
}
