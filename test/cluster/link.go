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
	// linkQueueTime is how far a sender may be ahead of the link. It keeps the link busy while the relay waits for a processor.
	linkQueueTime = 50 * time.Millisecond
	// maxSegmentsInFlight is the receive window of a connection.
	maxSegmentsInFlight = 4096
)

// Link puts distance between a client and the NATS ports of a cluster. All its connections share one bandwidth in each direction.
// It relays TCP, and so needs no root, but it has no slow start and loses no packet.
type Link struct {
	c         *Cluster
	roundTrip time.Duration
	up, down  *direction
	urls      map[int]string // by node
	sources   sync.Map       // the ports from which the link has connected to a node
}

// direction is one half of a Link.
type direction struct {
	delay         time.Duration
	bitsPerSecond int64

	mu        sync.Mutex
	busyUntil time.Time
	bytes     int64
}

// StartLink returns a link that lasts until the test ends.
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

// RelayTo returns an address, on the same host, that leads to target through the link.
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

// NATSURL returns the address of node i behind the link. A client needs nats.IgnoreDiscoveredServers to stay on it.
func (l *Link) NATSURL(i int) string { return l.urls[i] }

// Bytes returns what the link has carried to the cluster, and from it.
func (l *Link) Bytes() (up, down int64) { return l.up.carried(), l.down.carried() }

// CLI runs unibusctl --direct behind the link. The servers announce their own addresses inside TLS, where no relay can change them.
// So it asks them afterwards, and fails the test if any unibusctl has connected beside the link.
func (l *Link) CLI(args ...string) Result {
	l.c.t.Helper()
	began := time.Now()
	env := map[string]string{"UNIBUS_NATS_URL": l.c.URLs(l.NATSURL), "UNIBUS_API_URL": ""}
	result := l.c.CLIEnvironment(env, nil, append([]string{"--direct"}, args...)...)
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

func (l *Link) checkNoBypass(i int, since time.Time) error {
	request, err := http.NewRequestWithContext(l.c.t.Context(), http.MethodGet, l.c.MonitorURL(i)+"/connz?state=all&limit=20000", nil)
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
		if _, isRelayed := l.sources.Load(conn.Port); !isRelayed && conn.Start.After(since) && strings.HasPrefix(conn.Name, "unibusctl") {
			return fmt.Errorf("%q has connected beside the link", conn.Name)
		}
	}
	return nil
}

func (l *Link) relay(ctx context.Context, client net.Conn, address string) {
	defer func() { _ = client.Close() }()
	Wait(ctx, l.roundTrip*3/2) // until TCP's handshake has reached the server
	server, err := new(net.Dialer).DialContext(ctx, "tcp", address)
	if err != nil {
		return
	}
	defer context.AfterFunc(ctx, func() { _ = server.Close() })()
	if source, ok := server.LocalAddr().(*net.TCPAddr); ok {
		l.sources.Store(source.Port, true)
	}
	go l.up.copy(ctx, server, client)
	l.down.copy(ctx, client, server)
}

// copy passes on all that arrives from one connection, and then closes the other.
func (d *direction) copy(ctx context.Context, to, from net.Conn) {
	type segment struct {
		data    []byte
		arrival time.Time
	}
	inFlight := make(chan segment, maxSegmentsInFlight)
	go func() {
		defer close(inFlight)
		for {
			data := make([]byte, linkSegmentBytes)
			n, err := from.Read(data)
			if err != nil {
				return
			}
			sent := d.reserve(n)
			inFlight <- segment{data[:n], sent.Add(d.delay)}
			Wait(ctx, time.Until(sent)-linkQueueTime)
		}
	}()
	for s := range inFlight {
		Wait(ctx, time.Until(s.arrival))
		_, _ = to.Write(s.data) // the other direction notices a closed connection
	}
	_ = to.Close()
}

// reserve queues bytes, and returns when the last of them will have been sent.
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
