package talk

import (
	"context"
	"encoding/binary"
	"encoding/hex"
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
	"unibus.internal/cli/unibusctl/term"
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
	checkSettle  = 30 * time.Second // wait for in-flight messages after publishing ends
	checkCleanup = 30 * time.Second
	checkHeader  = 8
)

// CheckOptions configures Check.
type Checking struct {
	Duration time.Duration
	Rate     int // messages a second
	Size     int // bytes of a message
	MaxGap   time.Duration
	Plain    bool       // make a room that is not encrypted
	Room     bus.RoomID // empty: a new one

	URLs []string // NATS server URLs
	Rand io.Reader
}

// ValidateCheckOptions returns a usage error if rate, size or duration are out of range.
func CheckLine(o Checking) error {
	if o.Rate < 1 || o.Rate > 10_000 || o.Size < checkHeader || o.Size > MaxLine/2 || o.Duration <= 0 {
		return term.Usagef("--rate is 1 to 10000, --size %d to %d, --duration more than nothing", checkHeader, MaxLine/2)
	}
	return nil
}

// checker is one run of Check.
type checker struct {
	*term.Console
	Checking
	talk  *Talk
	ears  []*ear
	voice *client.Room
	id    string // random, because two runs may use the same room

	mu   sync.Mutex
	sent uint64
	acks []time.Duration // publish latencies of the stored messages
}

// ear is the subscriber on one node.
type ear struct {
	name    string
	conn    *client.Conn
	hearing *client.Hearing

	mu    sync.Mutex
	seen  map[uint64]bool
	last  uint64
	at    time.Time
	found checkNode
}

// Check sends numbered messages to a room, subscribes on each node, and reports lost,
// doubled and reordered messages. It returns a Verdict.
func (t *Talk) Check(ctx context.Context, o Checking) error {
	k := &checker{Console: t.Console, Checking: o, talk: t}
	r, err := k.run(ctx)
	if err != nil {
		return &term.Verdict{Code: 3, Line: "UNKNOWN: " + err.Error()}
	}
	complete := 0
	if err := t.Print(r, func(t table.Writer) {
		t.AppendHeader(table.Row{"node", "received", "lost", "duplicated", "reordered", "fetched", "longest gap", "disconnects"})
		for _, n := range r.Nodes {
			if !n.Reached {
				t.AppendRow(table.Row{n.Node, "not reached"})
				continue
			}
			if n.Lost+n.Duplicated+n.Reordered == 0 {
				complete++
			}
			t.AppendRow(table.Row{n.Node, n.Received, n.Lost, n.Duplicated, n.Reordered, n.Fetched, fmt.Sprintf("%.0f ms", n.LongestGapMS), n.Disconnects})
		}
	}); err != nil {
		return err
	}
	return &term.Verdict{Code: int(r.Status), Line: fmt.Sprintf("%s: sent %d in %.0f s, stored %d, answers p50 %.1f ms, p99 %.1f ms, at most %.0f ms; %d of %d nodes received all",
		strings.ToUpper(r.Status.String()), r.Sent, r.DurationSecs, r.Stored, r.AckP50MS, r.AckP99MS, r.AckMaxMS, complete, len(r.Nodes))}
}

func (k *checker) run(ctx context.Context) (r checkReport, err error) {
	conn, err := k.talk.Dial(ctx, func(*client.DialConfig) {})
	if err != nil {
		return r, err
	}
	defer conn.Close()
	var id [8]byte
	if _, err := io.ReadFull(k.Rand, id[:]); err != nil {
		return r, fmt.Errorf("randomness: %w", err)
	}
	k.id = hex.EncodeToString(id[:])
	clean, err := k.makeRoom(ctx)
	if err != nil {
		return r, err
	}
	defer clean()
	if k.voice, err = k.enter(ctx, conn); err != nil {
		return r, err
	}
	for _, u := range k.URLs {
		k.ears = append(k.ears, k.listen(ctx, u))
	}
	defer func() {
		for _, e := range k.ears {
			e.close()
		}
	}()
	begun := k.Now()
	k.speak(ctx)
	r.DurationSecs = k.Now().Sub(begun).Seconds()
	k.settle(ctx)
	r.Room, r.Interrupted = k.Room, ctx.Err() != nil
	k.sum(&r)
	r.CleanedUp = clean()
	return r, nil
}

// makeRoom makes a room, and returns a function that archives it and reports success.
// With --room it uses that room, and the function does nothing.
func (k *checker) makeRoom(ctx context.Context) (clean func() bool, err error) {
	if k.Room != "" {
		return func() bool { return true }, nil
	}
	k.Room = bus.RoomID("check-" + k.id)
	bound, cancel := k.Within(ctx, term.ChangeWithin)
	defer cancel()
	room := bus.NewRoom{Room: k.Room, RoomOptions: bus.RoomOptions{
		Durable: true, Encrypted: !k.Plain, Description: "unibusctl check", Retention: bus.Retention{MaxAgeSeconds: 3600},
	}}
	if _, err := k.talk.API.CreateRoom(bound, room); err != nil {
		return nil, err
	}
	clean = sync.OnceValue(func() bool {
		bound, cancel := context.WithTimeout(context.WithoutCancel(ctx), checkCleanup)
		defer cancel()
		if _, err := k.talk.API.ArchiveRoom(bound, k.Room, true); err != nil {
			k.Say("WARNING: room %s could not be archived: %v", k.Room, err)
			k.Say("Try: %s", bus.Command("unibusctl room archive %s --messages purge --yes", k.Room))
			return false
		}
		return true
	})
	if room.Encrypted {
		if _, err = k.talk.Keys.Announce(bound); err == nil {
			_, err = k.talk.Keys.Rekey(bound, k.Room, client.RekeyOptions{})
		}
	}
	if err != nil {
		clean()
		return nil, err
	}
	return clean, nil
}

func (k *checker) enter(ctx context.Context, conn *client.Conn) (*client.Room, error) {
	bound, cancel := k.Within(ctx, term.ReadWithin)
	defer cancel()
	r, err := conn.Room(bound, k.Room)
	if err == nil && !r.Durable() {
		err = bus.E(bus.Invalid, "room %s is not durable", k.Room)
	}
	return r, err
}

// listen subscribes on one node only. If that fails, it prints a warning, and the
// subscriber counts as not reached.
func (k *checker) listen(ctx context.Context, at string) *ear {
	e := &ear{name: at, seen: map[uint64]bool{}}
	if u, err := url.Parse(at); err == nil && u.Host != "" {
		e.name = u.Host
	}
	fail := func(err error) *ear {
		k.Say("WARNING: %s: %v", e.name, err)
		e.close()
		e.conn = nil
		return e
	}
	var err error
	if e.conn, err = k.talk.Dial(ctx, func(cfg *client.DialConfig) { cfg.URLs, cfg.OnStatus = []string{at}, e.status }); err != nil {
		return fail(err)
	}
	room, err := k.enter(ctx, e.conn)
	if err != nil {
		return fail(err)
	}
	bound, cancel := k.Within(ctx, term.ReadWithin)
	defer cancel()
	if e.hearing, err = room.Subscribe(bound, client.Hear{Topic: "check." + k.id}, e.hear); err != nil {
		return fail(err)
	}
	e.found.Reached = true
	return e
}

func (e *ear) status(s client.Status) {
	if s == client.Disconnected || s == client.Refused {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.found.Disconnects++
	}
}

func (e *ear) hear(m client.Message) {
	if len(m.Data) < checkHeader {
		return
	}
	n, now := binary.BigEndian.Uint64(m.Data), time.Now()
	e.mu.Lock()
	defer e.mu.Unlock()
	if !e.at.IsZero() {
		e.found.LongestGapMS = max(e.found.LongestGapMS, float64(now.Sub(e.at).Microseconds())/1000)
	}
	e.at = now
	switch {
	case e.seen[n]:
		e.found.Duplicated++
		return
	case n < e.last:
		e.found.Reordered++
	}
	e.seen[n], e.last = true, max(e.last, n)
	e.found.Received++
}

func (e *ear) close() {
	if e.conn != nil {
		e.conn.Close()
	}
}

// publishMessages publishes numbered messages at the configured rate, and waits for their acknowledgements only
// at the end.
func (k *checker) speak(ctx context.Context) {
	speaking, cancel := context.WithTimeout(ctx, k.Duration)
	defer cancel()
	answering, stop := context.WithCancel(context.WithoutCancel(ctx))
	defer stop()
	// During an outage, Send blocks until ackCtx ends, so this timer must be started outside the loop.
	context.AfterFunc(speaking, func() { time.AfterFunc(checkSettle, stop) })
	var answers sync.WaitGroup
	tick := time.NewTicker(time.Second / time.Duration(k.Rate))
	defer tick.Stop()
	for speaking.Err() == nil {
		select {
		case <-speaking.Done():
			continue
		case <-tick.C:
		}
		k.sent++
		data := make([]byte, k.Size)
		binary.BigEndian.PutUint64(data, k.sent)
		begun := time.Now()
		s := k.voice.Send(answering, client.Outgoing{Topic: "check." + k.id, Data: data})
		answers.Go(func() {
			if _, err := s.Wait(answering); err != nil {
				return
			}
			took := time.Since(begun)
			k.mu.Lock()
			defer k.mu.Unlock()
			k.acks = append(k.acks, took)
		})
	}
	answers.Wait()
}

// settle waits until each subscriber has received as many messages as were stored, for
// at most checkDrainTimeout.
func (k *checker) settle(ctx context.Context) {
	// An interrupt ends the sending. Messages that were sent before it still count.
	bound, cancel := context.WithTimeout(context.WithoutCancel(ctx), checkSettle)
	defer cancel()
	tick := time.NewTicker(50 * time.Millisecond)
	defer tick.Stop()
	stored := uint64(len(k.acks))
	for {
		waits := false
		for _, e := range k.ears {
			e.mu.Lock()
			waits = waits || e.found.Reached && e.found.Received < stored
			e.mu.Unlock()
		}
		if !waits {
			return
		}
		select {
		case <-bound.Done():
			return
		case <-tick.C:
		}
	}
}

func (k *checker) sum(r *checkReport) {
	k.mu.Lock()
	defer k.mu.Unlock()
	r.Sent, r.Stored = k.sent, uint64(len(k.acks))
	slices.Sort(k.acks)
	at := func(q float64) float64 {
		if len(k.acks) == 0 {
			return 0
		}
		return float64(k.acks[min(len(k.acks)-1, int(q*float64(len(k.acks))))].Microseconds()) / 1000
	}
	r.AckP50MS, r.AckP99MS, r.AckMaxMS = at(.5), at(.99), at(1)
	if r.Stored < r.Sent {
		r.Status = term.Critical
	}
	for _, e := range k.ears {
		e.mu.Lock()
		n := e.found
		e.mu.Unlock()
		n.Node = e.name
		if n.Reached {
			n.Fetched, n.Lost = e.hearing.Stats().Fetched, r.Stored-min(r.Stored, n.Received)
		}
		switch {
		case n.Lost+n.Duplicated+n.Reordered > 0:
			r.Status = term.Critical
		case !n.Reached, n.LongestGapMS > float64(k.MaxGap.Milliseconds()):
			r.Status = r.Status.Worse(term.Warning)
		}
		r.Nodes = append(r.Nodes, n)
	}
}
