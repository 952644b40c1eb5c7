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
	"unibus.internal/cli/unibusctl/internal/clierr"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
)

// checkReport is the JSON output of unibusctl check.
type checkReport struct {
	Status       diag.Severity `json:"status"`
	Room         bus.RoomID    `json:"room"`
	Sent         uint64        `json:"sent"`
	Stored       uint64        `json:"stored"`
	AckP50MS     float64       `json:"ack_p50_ms" doc:"The median wait for an ack."`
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
	Reached      bool    `json:"reached" doc:"True if the test could connect to the node."`
	Received     uint64  `json:"received"`
	Lost         uint64  `json:"lost"`
	Duplicated   uint64  `json:"duplicated"`
	Reordered    uint64  `json:"reordered"`
	Fetched      uint64  `json:"fetched" doc:"How many messages the subscription missed and had to read from the API."`
	LongestGapMS float64 `json:"longest_gap_ms" doc:"The longest pause in delivery."`
	Disconnects  int     `json:"disconnects"`
}

const (
	checkDrainTimeout   = 30 * time.Second // wait for in-flight messages after publishing ends
	checkCleanupTimeout = 30 * time.Second
	checkHeaderSize     = 8 // each test message starts with its number, as a uint64
)

// CheckOptions configures Check.
type CheckOptions struct {
	Duration time.Duration
	Rate     int // messages a second
	Size     int // bytes of a message
	MaxGap   time.Duration
	Plain    bool       // create a room that is not encrypted
	Room     bus.RoomID // empty: a new one

	Reach nodes.Reach // only its addresses are used
	Rand  io.Reader
}

// ValidateCheckOptions returns a usage error if rate, size or duration are out of range.
func ValidateCheckOptions(o CheckOptions) error {
	if o.Rate < 1 || o.Rate > 10_000 || o.Size < checkHeaderSize || o.Size > MaxMessageSize/2 || o.Duration <= 0 {
		return clierr.Usagef("--rate must be 1 to 10000, --size must be %d to %d bytes, and --duration must be positive", checkHeaderSize, MaxMessageSize/2)
	}
	return nil
}

// checker holds the state of one call to Session.Check.
type checker struct {
	Console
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
// reordered messages. The returned error is a *diag.CheckResult.
func (s *Session) Check(ctx context.Context, o CheckOptions) error {
	c := &checker{Console: s.Console, CheckOptions: o, session: s}
	report, err := c.run(ctx)
	if err != nil {
		return &diag.CheckResult{Code: int(diag.Unknown), Line: "UNKNOWN: " + err.Error()}
	}

	intactNodes := 0
	if err := s.Print(report, func(t table.Writer) {
		t.AppendHeader(table.Row{"node", "received", "lost", "duplicated", "reordered", "fetched", "longest gap", "disconnects"})
		for _, node := range report.Nodes {
			if !node.Reached {
				t.AppendRow(table.Row{node.Node, "not reached"})
				continue
			}
			if node.Lost+node.Duplicated+node.Reordered == 0 {
				intactNodes++
			}
			t.AppendRow(table.Row{
				node.Node, node.Received, node.Lost, node.Duplicated, node.Reordered, node.Fetched,
				fmt.Sprintf("%.0f ms", node.LongestGapMS), node.Disconnects,
			})
		}
	}); err != nil {
		return err
	}

	return &diag.CheckResult{
		Code: int(report.Status),
		Line: fmt.Sprintf("%s: sent %d in %.0f s, stored %d, answers p50 %.1f ms, p99 %.1f ms, at most %.0f ms; %d of %d nodes received all",
			strings.ToUpper(report.Status.String()), report.Sent, report.DurationSecs, report.Stored, report.AckP50MS, report.AckP99MS, report.AckMaxMS, intactNodes, len(report.Nodes)),
	}
}

// run performs the delivery check: it sets up a room, subscribes through each node, publishes test messages, and
// reports what each node delivered. A temporary room is archived afterwards.
func (c *checker) run(ctx context.Context) (report checkReport, err error) {
	conn, err := c.session.Dial(ctx, func(*client.DialConfig) {})
	if err != nil {
		return report, err
	}
	disconnect := sync.OnceFunc(conn.Close)
	defer disconnect()

	var id [8]byte
	if _, err := io.ReadFull(c.Rand, id[:]); err != nil {
		return report, fmt.Errorf("cannot read random bytes: %w", err)
	}
	c.runID = hex.EncodeToString(id[:])

	cleanUp, err := c.prepareRoom(ctx)
	if err != nil {
		return report, err
	}
	defer cleanUp()
	if c.publishRoom, err = c.openRoom(ctx, conn); err != nil {
		return report, err
	}

	for i, natsURL := range c.Reach.NATS {
		c.subscribers = append(c.subscribers, c.subscribeOnNode(ctx, natsURL, c.Reach.APIURLForServer(i)))
	}

	start := c.Now()
	c.publishMessages(ctx)
	report.DurationSecs = c.Now().Sub(start).Seconds()
	c.awaitDelivery(ctx)

	report.Room = c.Room
	report.Interrupted = ctx.Err() != nil
	c.fillReport(&report)
	// Disconnect before archiving the room. Otherwise the subscribers would try to subscribe to it again, which the
	// servers log as a permissions violation.
	var closing sync.WaitGroup
	for _, subscriber := range c.subscribers {
		closing.Go(subscriber.close)
	}
	closing.Go(disconnect)
	closing.Wait()

	report.CleanedUp = cleanUp()
	if report.Sent == 0 {
		return report, errors.New("no message was sent, so nothing was tested: raise --duration or --rate")
	}
	return report, nil
}

// prepareRoom creates a temporary room for the check, unless the user chose one with --room. cleanUp archives the
// temporary room and reports whether that succeeded. It never archives a room that the user chose.
func (c *checker) prepareRoom(ctx context.Context) (cleanUp func() bool, err error) {
	if c.Room != "" {
		return func() bool { return true }, nil
	}

	c.Room = bus.RoomID("check-" + c.runID)
	reqCtx, cancel := c.WithTimeout(ctx, dialog.ChangeTimeout)
	defer cancel()
	room := bus.NewRoom{
		Room:    c.Room,
		Durable: true, Encrypted: !c.Plain, Description: "unibusctl check", Retention: bus.Retention{MaxAgeSeconds: 3600},
	}
	if _, err := c.session.API.CreateRoom(reqCtx, room); err != nil {
		return nil, err
	}

	cleanUp = sync.OnceValue(func() bool {
		reqCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), checkCleanupTimeout)
		defer cancel()
		if _, err := c.session.API.ArchiveRoom(reqCtx, c.Room, true /* purge */); err != nil {
			c.Infof("WARNING: room %s could not be archived: %v", c.Room, err)
			c.Infof("Try: %s", bus.Command("unibusctl room archive %s --messages purge --yes", c.Room))
			return false
		}
		return true
	})

	if room.Encrypted {
		if err := c.createFirstKey(reqCtx); err != nil {
			cleanUp()
			return nil, err
		}
	}
	return cleanUp, nil
}

// createFirstKey creates the first key of the check's encrypted room, which it needs before anyone can publish.
func (c *checker) createFirstKey(ctx context.Context) error {
	if _, err := c.session.Keys.PublishEncryptionKey(ctx); err != nil {
		return err
	}
	_, err := c.session.Keys.Rekey(ctx, c.Room, client.RekeyOptions{})
	return err
}

func (c *checker) openRoom(ctx context.Context, conn *client.Conn) (*client.Room, error) {
	reqCtx, cancel := c.WithTimeout(ctx, dialog.ReadTimeout)
	defer cancel()
	r, err := conn.Room(reqCtx, c.Room)
	if err != nil {
		return nil, err
	}
	if !r.Durable() {
		return nil, bus.E(bus.Invalid, "room %s is not durable", c.Room)
	}
	return r, nil
}

// subscribeOnNode subscribes to the test room through the server at natsURL only. apiURL is the API address of the same
// node, if known. On failure it prints a warning and returns a subscriber that is marked as not reached.
func (c *checker) subscribeOnNode(ctx context.Context, natsURL, apiURL string) *nodeSubscriber {
	subscriber := &nodeSubscriber{name: natsURL, seen: map[uint64]bool{}}
	if u, err := url.Parse(natsURL); err == nil && u.Host != "" {
		subscriber.name = u.Host
	}

	if err := c.connectSubscriber(ctx, subscriber, natsURL, apiURL); err != nil {
		c.Infof("WARNING: %s: %v", subscriber.name, err)
		subscriber.close()
		subscriber.conn = nil
		return subscriber
	}
	subscriber.result.Reached = true
	return subscriber
}

// connectSubscriber gives subscriber a connection to its node, and a subscription to the check's messages. The caller
// must close subscriber even after an error.
func (c *checker) connectSubscriber(ctx context.Context, subscriber *nodeSubscriber, natsURL, apiURL string) (err error) {
	subscriber.conn, err = c.dialNode(ctx, subscriber, natsURL, apiURL)
	if err != nil {
		return err
	}
	room, err := c.openRoom(ctx, subscriber.conn)
	if err != nil {
		return err
	}

	reqCtx, cancel := c.WithTimeout(ctx, dialog.ReadTimeout)
	defer cancel()
	subscriber.sub, err = room.Subscribe(reqCtx, client.SubscribeOptions{Topic: "check." + c.runID}, subscriber.handleMessage)
	return err
}

// dialNode connects to the node at natsURL for the delivery check. apiURL is the API address of the same node, or empty
// if unknown.
func (c *checker) dialNode(ctx context.Context, sub *nodeSubscriber, natsURL, apiURL string) (*client.Conn, error) {
	dial := func(serverURL string) (*client.Conn, error) {
		return c.session.Dial(ctx, func(cfg *client.DialConfig) {
			cfg.URLs = []string{serverURL}
			cfg.OnStatus = sub.handleStatus
		})
	}

	conn, err := dial(natsURL)
	if err != nil {
		return nil, err
	}

	// If the client port is unreachable, the SDK falls back to the WebSocket of any node. A healthy node could then
	// pass the check in place of a dead one.
	server, isOverWebSocket := conn.Server()
	switch {
	case !isOverWebSocket, strings.HasPrefix(natsURL, "wss://"):
		return conn, nil
	case apiURL == "": // this node's own WebSocket address is unknown
		c.Infof("Not checked: %s. That row shows the results for node %s instead, reached over WebSocket.", sub.name, server)
		return conn, nil
	}

	// Reconnect to the WebSocket of the node that is being checked.
	conn.CloseNow()
	conn, err = dial(nodes.WebSocketURLs([]string{apiURL}))
	if err != nil {
		return nil, err
	}
	c.Infof("Not checked: the client port %s. Its node is tested over WebSocket.", sub.name)
	return conn, nil
}

func (ns *nodeSubscriber) handleStatus(s client.Status) {
	if s == client.Disconnected || s == client.Refused {
		ns.mu.Lock()
		defer ns.mu.Unlock()
		ns.result.Disconnects++
	}
}

// handleMessage counts a received test message, and uses the number at its start to detect duplicates and reordering.
// It also tracks the longest pause between messages.
func (ns *nodeSubscriber) handleMessage(m client.Message) {
	if len(m.Data) < checkHeaderSize {
		return
	}
	number := binary.BigEndian.Uint64(m.Data)
	now := time.Now()

	ns.mu.Lock()
	defer ns.mu.Unlock()
	if !ns.lastReceivedAt.IsZero() {
		ns.result.LongestGapMS = max(ns.result.LongestGapMS, float64(now.Sub(ns.lastReceivedAt).Microseconds())/1000)
	}
	ns.lastReceivedAt = now

	switch {
	case ns.seen[number]:
		ns.result.Duplicated++
		return
	case number < ns.highestSeen:
		ns.result.Reordered++
	}

	ns.seen[number] = true
	ns.highestSeen = max(ns.highestSeen, number)
	ns.result.Received++
}

func (ns *nodeSubscriber) close() {
	if ns.conn != nil {
		ns.conn.Close()
	}
}

// publishMessages publishes numbered messages at the configured rate for c.Duration, and records how long each takes to
// be acknowledged. It doesn't wait for an acknowledgement before sending the next message, only at the end.
func (c *checker) publishMessages(ctx context.Context) {
	publishCtx, cancel := context.WithTimeout(ctx, c.Duration)
	defer cancel()

	// Acknowledgements may arrive for up to checkDrainTimeout after publishing stops, and ackCtx is canceled then. The
	// timer is started by a callback, because during an outage PublishAsync blocks the loop below until ackCtx is
	// canceled.
	ackCtx, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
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
		future := c.publishRoom.PublishAsync(ackCtx, client.OutgoingMessage{Topic: "check." + c.runID, Data: data})

		pendingAcks.Go(func() {
			if _, err := future.Wait(ackCtx); err != nil {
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
	// An interrupt stops the publishing, but the messages that were sent before it still count.
	reqCtx, cancel := context.WithTimeout(context.WithoutCancel(ctx), checkDrainTimeout)
	defer cancel()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()

	stored := uint64(len(c.ackLatencies)) // there is one latency for each acknowledged message
	for {
		pending := false
		for _, subscriber := range c.subscribers {
			subscriber.mu.Lock()
			pending = pending || (subscriber.result.Reached && subscriber.result.Received < stored)
			subscriber.mu.Unlock()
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

// fillReport adds the publishing statistics and each node's results to report, and sets its status. A message that
// wasn't stored, or was lost, duplicated or reordered, is critical. An unreachable node or a long pause in delivery is
// a warning.
func (c *checker) fillReport(report *checkReport) {
	c.mu.Lock()
	defer c.mu.Unlock()

	report.Sent = c.sent
	report.Stored = uint64(len(c.ackLatencies))

	slices.Sort(c.ackLatencies)
	percentileMS := func(q float64) float64 {
		if len(c.ackLatencies) == 0 {
			return 0
		}
		return float64(c.ackLatencies[min(len(c.ackLatencies)-1, int(q*float64(len(c.ackLatencies))))].Microseconds()) / 1000
	}
	report.AckP50MS = percentileMS(.5)
	report.AckP99MS = percentileMS(.99)
	report.AckMaxMS = percentileMS(1)
	if report.Stored < report.Sent {
		report.Status = diag.Critical
	}

	for _, subscriber := range c.subscribers {
		subscriber.mu.Lock()
		node := subscriber.result
		subscriber.mu.Unlock()
		node.Node = subscriber.name
		if node.Reached {
			node.Fetched = subscriber.sub.Stats().Fetched
			node.Lost = report.Stored - min(report.Stored, node.Received)
		}

		switch {
		case node.Lost+node.Duplicated+node.Reordered > 0:
			report.Status = diag.Critical
		case !node.Reached, node.LongestGapMS > float64(c.MaxGap.Milliseconds()):
			report.Status = report.Status.Worse(diag.Warning)
		}
		report.Nodes = append(report.Nodes, node)
	}
}
