package messaging

import (
	"context"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/term"
)

// checkReport is the JSON output of unibusctl check.
type checkReport struct {
	Status       term.Severity `json:"status"`
	Room         bus.RoomID    `json:"room"`
	Sent         uint64        `json:"sent"`
	Stored       uint64        `json:"stored"`
	AckP50MS     float64       `json:"ack_p50_ms"`
	AckP99MS     float64       `json:"ack_p99_ms"`
	AckMaxMS     float64       `json:"ack_max_ms"`
	Nodes        []checkNode   `json:"nodes"`
	CleanedUp    bool          `json:"cleaned_up"`
	Interrupted  bool          `json:"interrupted"`
	DurationSecs float64       `json:"duration_seconds"`
}

// checkNode is the result of the subscriber on one node.
type checkNode struct {
	Node         string  `json:"node"`
	Reached      bool    `json:"reached"`
	Received     uint64  `json:"received"`
	Lost         uint64  `json:"lost"`
	Duplicated   uint64  `json:"duplicated"`
	Reordered    uint64  `json:"reordered"`
	Fetched      uint64  `json:"fetched"` // missing in the subscription, read from the API
	LongestGapMS float64 `json:"longest_gap_ms"`
	Disconnects  int     `json:"disconnects"`
}

const (
	checkDrainTimeout   = 30 * time.Second // wait for in-flight messages after publishing ends
	checkCleanupTimeout = 30 * time.Second
	checkHeaderSize     = 8
)

// CheckOptions configures Check.
type CheckOptions struct {
	Duration time.Duration
	Rate     int // messages a second
	Size     int // bytes of a message
	MaxGap   time.Duration
	Plain    bool       // make a room that is not encrypted
	Room     bus.RoomID // empty: a new one

	Reach nodes.Reach // only its addresses are used
	Rand  io.Reader
}

// ValidateCheckOptions returns a usage error if rate, size or duration are out of range.
func ValidateCheckOptions(o CheckOptions) error {
	if o.Rate < 1 || o.Rate > 10_000 || o.Size < checkHeaderSize || o.Size > MaxMessageSize/2 || o.Duration <= 0 {
		return term.Usagef("--rate must be 1 to 10000, --size must be %d to %d bytes, and --duration must be positive", checkHeaderSize, MaxMessageSize/2)
	}
	return nil
}

// checker holds the state of one call to Session.Check.
type checker struct {
	*term.Console
	CheckOptions
	session     *Session
	subscribers []*nodeSubscriber
	publishRoom *client.Room
	runID       string // random, because two runs may use the same room

	mu           sync.Mutex
	sent         uint64
	ackLatencies []time.Duration // publish latencies of the stored messages
}

// nodeSubscriber is a subscription through a single node, with which Session.Check measures that node's delivery.
type nodeSubscriber struct {
	name string
	conn *client.Conn
	sub  *client.RoomSubscription

	mu             sync.Mutex
	seen           map[uint64]bool
	highestSeen    uint64
	lastReceivedAt time.Time
	result         checkNode
}

// Check tests delivery: it publishes numbered messages to a room, subscribes on each node, and reports lost, duplicated and
// reordered messages. The returned error is a *term.CheckResult.
func (s *Session) Check(ctx context.Context, o CheckOptions) error {
	c := &checker{Console: s.Console, CheckOptions: o, session: s}
	r, err := c.run(ctx)
	if err != nil {
		return &term.CheckResult{Code: int(term.Unknown), Line: "UNKNOWN: " + err.Error()}
	}
	complete := 0
	if err := s.Print(r, func(t table.Writer) {
		t.AppendHeader(table.Row{"node", "received", "lost", "duplicated", "reordered", "fetched", "longest gap", "disconnects"})
		for _, n := range r.Nodes {
			if !n.Reached {
				t.AppendRow(table.Row{n.Node, "not reached"})
				continue
			}
			if n.Lost+n.Duplicated+n.Reordered == 0 {
				complete++
			}
			t.AppendRow(table.Row{
				n.Node, n.Received, n.Lost, n.Duplicated, n.Reordered, n.Fetched,
				fmt.Sprintf("%.0f ms", n.LongestGapMS), n.Disconnects,
			})
		}
	}); err != nil {
		return err
	}
	return &term.CheckResult{
		Code: int(r.Status),
		Line: fmt.Sprintf("%s: sent %d in %.0f s, stored %d, answers p50 %.1f ms, p99 %.1f ms, at most %.0f ms; %d of %d nodes received all",
			strings.ToUpper(r.Status.String()), r.Sent, r.DurationSecs, r.Stored, r.AckP50MS, r.AckP99MS, r.AckMaxMS, complete, len(r.Nodes)),
	}
}

func (c *checker) run(ctx context.Context) (r checkReport, err error) {
	conn, err := c.session.Dial(ctx, func(*client.DialConfig) {})
	if err != nil {
		return r, err
	}
	disconnect := sync.OnceFunc(conn.Close)
	defer disconnect()
	var id [8]byte
	if _, err := io.ReadFull(c.Rand, id[:]); err != nil {
		return r, fmt.Errorf("cannot read random bytes: %w", err)
	}
	c.runID = hex.EncodeToString(id[:])
	clean, err := c.makeRoom(ctx)
	if err != nil {
		return r, err
	}
	defer clean()
	if c.publishRoom, err = c.openRoom(ctx, conn); err != nil {
		return r, err
	}
	for i, u := range c.Reach.NATS {
		c.subscribers = append(c.subscribers, c.subscribeOnNode(ctx, u, c.Reach.APIBeside(i)))
	}
	start := c.Now()
	c.publishMessages(ctx)
	r.DurationSecs = c.Now().Sub(start).Seconds()
	c.awaitDelivery(ctx)
	r.Room = c.Room
	r.Interrupted = ctx.Err() != nil
	c.fillReport(&r)
	// The archive takes the room away. A subscriber that is still there would ask for it again, which its server logs as a violation.
	var closing sync.WaitGroup
	for _, e := range c.subscribers {
		closing.Go(e.close)
	}
	closing.Go(disconnect)
	closing.Wait()
	r.CleanedUp = clean()
	if r.Sent == 0 {
		return r, errors.New("no message was sent, so nothing was tested: raise --duration or --rate")
	}
	return r, nil
}

// makeRoom creates a temporary room for the check. The returned function archives the room and reports whether that succeeded.
// If --room was given, makeRoom uses that room and the function does nothing.
func (c *checker) makeRoom(ctx context.Context) (clean func() bool, err error) {
	if c.Room != "" {
		return func() bool { return true }, nil
	}
	c.Room = bus.RoomID("check-" + c.runID)
	reqCtx, cancel := c.WithTimeout(ctx, term.ChangeTimeout)
	defer cancel()
	room := bus.NewRoom{Room: c.Room, RoomOptions: bus.RoomOptions{
		Durable: true, Encrypted: !c.Plain, Description: "unibusctl check", Retention: bus.Retention{MaxAgeSeconds: 3600},
	}}
	if _, err := c.session.API.CreateRoom(reqCtx, room); err != nil {
		return nil, err
	}
	clean = sync.OnceValue(func() bool {
		reqCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), checkCleanupTimeout)
		defer cancel()
		if _, err := c.session.API.ArchiveRoom(reqCtx, c.Room, true); err != nil {
			c.Infof("WARNING: room %s could not be archived: %v", c.Room, err)
			c.Infof("Try: %s", bus.Command("unibusctl room archive %s --messages purge --yes", c.Room))
			return false
		}
		return true
	})
	if room.Encrypted {
		if _, err = c.session.Keys.PublishEncryptionKey(reqCtx); err == nil {
			_, err = c.session.Keys.Rekey(reqCtx, c.Room, client.RekeyOptions{})
		}
	}
	if err != nil {
		clean()
		return nil, err
	}
	return clean, nil
}

func (c *checker) openRoom(ctx context.Context, conn *client.Conn) (*client.Room, error) {
	reqCtx, cancel := c.WithTimeout(ctx, term.ReadTimeout)
	defer cancel()
	r, err := conn.Room(reqCtx, c.Room)
	if err == nil && !r.Durable() {
		err = bus.E(bus.Invalid, "room %s is not durable", c.Room)
	}
	return r, err
}

// subscribeOnNode subscribes to the test room through the server at the given URL only. On failure it prints a warning and
// returns a subscriber that is marked as not reached.
func (c *checker) subscribeOnNode(ctx context.Context, at, apiURL string) *nodeSubscriber {
	sub := &nodeSubscriber{name: at, seen: map[uint64]bool{}}
	if u, err := url.Parse(at); err == nil && u.Host != "" {
		sub.name = u.Host
	}
	fail := func(err error) *nodeSubscriber {
		c.Infof("WARNING: %s: %v", sub.name, err)
		sub.close()
		sub.conn = nil
		return sub
	}
	var err error
	if sub.conn, err = c.dialNode(ctx, sub, at, apiURL); err != nil {
		return fail(err)
	}
	room, err := c.openRoom(ctx, sub.conn)
	if err != nil {
		return fail(err)
	}
	reqCtx, cancel := c.WithTimeout(ctx, term.ReadTimeout)
	defer cancel()
	if sub.sub, err = room.Subscribe(reqCtx, client.SubscribeOptions{Topic: "check." + c.runID}, sub.handleMessage); err != nil {
		return fail(err)
	}
	sub.result.Reached = true
	return sub
}

// dialNode connects to one node, whose apiURL may be unknown. The SDK falls back to the WebSocket of any node, which would then
// pass the check in the place of a dead one.
func (c *checker) dialNode(ctx context.Context, sub *nodeSubscriber, natsURL, apiURL string) (*client.Conn, error) {
	dial := func(at string) (*client.Conn, error) {
		return c.session.Dial(ctx, func(cfg *client.DialConfig) {
			cfg.URLs = []string{at}
			cfg.OnStatus = sub.handleStatus
		})
	}
	conn, err := dial(natsURL)
	if err != nil {
		return nil, err
	}
	server, isOverWebSocket := conn.Server()
	switch {
	case !isOverWebSocket, strings.HasPrefix(natsURL, "wss://"):
		return conn, nil
	case apiURL == "":
		c.Infof("Not checked: %s. That row shows the results for node %s instead, reached over WebSocket.", sub.name, server)
		return conn, nil
	}
	conn.CloseNow()
	if conn, err = dial(nodes.WebSocketURLs([]string{apiURL})); err == nil {
		c.Infof("Not checked: the client port %s. Its node is tested over WebSocket.", sub.name)
	}
	return conn, err
}

func (ns *nodeSubscriber) handleStatus(s client.Status) {
	if s == client.Disconnected || s == client.Refused {
		ns.mu.Lock()
		defer ns.mu.Unlock()
		ns.result.Disconnects++
	}
}

func (ns *nodeSubscriber) handleMessage(m client.Message) {
	if len(m.Data) < checkHeaderSize {
		return
	}
	n := binary.BigEndian.Uint64(m.Data)
	now := time.Now()
	ns.mu.Lock()
	defer ns.mu.Unlock()
	if !ns.lastReceivedAt.IsZero() {
		ns.result.LongestGapMS = max(ns.result.LongestGapMS, float64(now.Sub(ns.lastReceivedAt).Microseconds())/1000)
	}
	ns.lastReceivedAt = now
	switch {
	case ns.seen[n]:
		ns.result.Duplicated++
		return
	case n < ns.highestSeen:
		ns.result.Reordered++
	}
	ns.seen[n] = true
	ns.highestSeen = max(ns.highestSeen, n)
	ns.result.Received++
}

func (ns *nodeSubscriber) close() {
	if ns.conn != nil {
		ns.conn.Close()
	}
}

// publishMessages publishes numbered messages at the configured rate, and waits for their acknowledgements only
// at the end.
func (c *checker) publishMessages(ctx context.Context) {
	publishCtx, cancel := context.WithTimeout(ctx, c.Duration)
	defer cancel()
	ackCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	// During an outage, Send blocks until ackCtx ends, so this timer must be started outside the loop.
	context.AfterFunc(publishCtx, func() { time.AfterFunc(checkDrainTimeout, stop) })
	var pendingAcks sync.WaitGroup
	tick := time.NewTicker(time.Second / time.Duration(c.Rate))
	defer tick.Stop()
	for publishCtx.Err() == nil {
		select {
		case <-publishCtx.Done():
			continue
		case <-tick.C:
		}
		c.sent++
		data := make([]byte, c.Size)
		binary.BigEndian.PutUint64(data, c.sent)
		start := time.Now()
		s := c.publishRoom.PublishAsync(ackCtx, client.OutgoingMessage{Topic: "check." + c.runID, Data: data})
		pendingAcks.Go(func() {
			if _, err := s.Wait(ackCtx); err != nil {
				return
			}
			took := time.Since(start)
			c.mu.Lock()
			defer c.mu.Unlock()
			c.ackLatencies = append(c.ackLatencies, took)
		})
	}
	pendingAcks.Wait()
}

// awaitDelivery waits until each subscriber has received as many messages as were stored, for
// at most checkDrainTimeout.
func (c *checker) awaitDelivery(ctx context.Context) {
	// An interrupt ends the sending. Messages that were sent before it still count.
	reqCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), checkDrainTimeout)
	defer cancel()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	stored := uint64(len(c.ackLatencies))
	for {
		pending := false
		for _, e := range c.subscribers {
			e.mu.Lock()
			pending = pending || (e.result.Reached && e.result.Received < stored)
			e.mu.Unlock()
		}
		if !pending {
			return
		}
		select {
		case <-reqCtx.Done():
			return
		case <-tick.C:
		}
	}
}

func (c *checker) fillReport(r *checkReport) {
	c.mu.Lock()
	defer c.mu.Unlock()
	r.Sent = c.sent
	r.Stored = uint64(len(c.ackLatencies))
	slices.Sort(c.ackLatencies)
	percentile := func(q float64) float64 {
		if len(c.ackLatencies) == 0 {
			return 0
		}
		return float64(c.ackLatencies[min(len(c.ackLatencies)-1, int(q*float64(len(c.ackLatencies))))].Microseconds()) / 1000
	}
	r.AckP50MS = percentile(.5)
	r.AckP99MS = percentile(.99)
	r.AckMaxMS = percentile(1)
	if r.Stored < r.Sent {
		r.Status = term.Critical
	}
	for _, e := range c.subscribers {
		e.mu.Lock()
		n := e.result
		e.mu.Unlock()
		n.Node = e.name
		if n.Reached {
			n.Fetched = e.sub.Stats().Fetched
			n.Lost = r.Stored - min(r.Stored, n.Received)
		}
		switch {
		case n.Lost+n.Duplicated+n.Reordered > 0:
			r.Status = term.Critical
		case !n.Reached, n.LongestGapMS > float64(c.MaxGap.Milliseconds()):
			r.Status = r.Status.Worse(term.Warning)
		}
		r.Nodes = append(r.Nodes, n)
	}
}
