package stream

import (
	"context"
	"encoding/json"
	"errors"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/tick"
)

// Health is the state that a stream reports about its replicas and size. It does not guarantee that writes work: a stream
// may report a leader and current followers and still accept none. Only a successful write, such as Probe or a lease
// renewal, shows that.
type Health struct {
	Stream           string `json:"stream"`
	Replicas         int    `json:"replicas"`
	Leader           string `json:"leader"`
	FollowersCurrent int    `json:"followers_current" doc:"How many followers are up to date."`
	Followers        int    `json:"followers"`
	MaxLag           uint64 `json:"max_follower_lag" doc:"How far behind the slowest follower is."`
	Messages         uint64 `json:"messages" doc:"The message count, including old revisions and internal markers."`
	Bytes            uint64 `json:"bytes"`
	LimitBytes       uint64 `json:"-"` // size at which the stream rejects writes; 0: it drops the oldest message instead
	LimitMessages    uint64 `json:"-"` // the same in messages; 0: no limit
	Err              error  `json:"-"`

	Missing time.Duration `json:"-"` // retention that an audit stream falls short of: see RetentionShortfall
	Absent  bool          `json:"-"` // the stream is confirmed not to exist
	Remade  bool          `json:"-"` // a repair has recreated the stream

	// Behind lists the running nodes whose replica lags. That is common right after a write, and a second request
	// usually finds them current.
	Behind []string `json:"-"`
}

// CurrentReplicas returns the number of replicas that are up to date, including the leader. In contrast, h.Replicas is the
// configured number, which a server reports as soon as a change begins.
func (h Health) CurrentReplicas() int {
	if h.Leader == "" {
		return h.FollowersCurrent
	}
	return h.FollowersCurrent + 1
}

// IsCatchingUp reports whether a running follower lags.
func (h Health) IsCatchingUp() bool { return h.Err == nil && len(h.Behind) > 0 }

// UsageWarningThreshold is the fraction of a stream's limit at which operators are warned. At 0.8, writes by non-admin
// users are rejected.
const UsageWarningThreshold = 0.6

// UsedFraction returns the used part of the stream's limits: 1 is full. It is 0 for a
// stream that drops its oldest messages.
func (h Health) UsedFraction() (part float64) {
	if h.LimitBytes > 0 {
		part = float64(h.Bytes) / float64(h.LimitBytes)
	}
	if h.LimitMessages > 0 {
		part = max(part, float64(h.Messages)/float64(h.LimitMessages))
	}
	return part
}

// HealthOfAll asks every stream of account CTRL for its state, all at the same time.
// If a stream does not answer, its Health has the error.
func HealthOfAll(ctx context.Context, nc *nats.Conn) []Health {
	return forEachStream(func(name string) Health { return HealthOf(ctx, nc, name) })
}

// SettledHealthOfAll is like [HealthOfAll], with [SettledHealthOf] for each stream.
func SettledHealthOfAll(ctx context.Context, nc *nats.Conn) []Health {
	return forEachStream(func(name string) Health { return SettledHealthOf(ctx, nc, name) })
}

// forEachStream calls health for all control-plane streams in parallel, and returns the results in creation order.
func forEachStream(health func(name string) Health) []Health {
	names := Names()
	out := make([]Health, len(names))
	var wg sync.WaitGroup
	for i, name := range names {
		wg.Go(func() { out[i] = health(name) })
	}
	wg.Wait()
	return out
}

// settleTimeout is how long SettledHealthOf gives a follower to catch up.
const settleTimeout = 1500 * time.Millisecond

// SettledHealthOf is like [HealthOf], but keeps asking for up to settleTimeout while a follower lags. A healthy
// follower of a busy stream is often one record behind, but not on every try.
func SettledHealthOf(ctx context.Context, nc *nats.Conn, name string) Health {
	h := HealthOf(ctx, nc, name)
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	for h.IsCatchingUp() && tick.Pause(ctx, 50*time.Millisecond) == nil {
		if latest := HealthOf(ctx, nc, name); latest.Err == nil {
			h = latest
		}
	}
	return h
}

// HealthFromMonitor returns the health of every control-plane stream, like HealthOfAll, but uses monitoring data and
// costs a tenth as much. localStreams is the local server's monitoring response about its streams
// (sys.Monitor.RawStreams). If that server lacks a stream or knows no leader for it, HealthFromMonitor queries the stream
// itself. Only the leader's node knows the state of the followers.
func HealthFromMonitor(ctx context.Context, nc *nats.Conn, localStreams []json.RawMessage) []Health {
	infoByName := map[string]*jetstream.StreamInfo{} // may include streams that an operator created
	for _, data := range localStreams {
		var info jetstream.StreamInfo
		if json.Unmarshal(data, &info) == nil && info.Cluster != nil && info.Cluster.Leader != "" {
			info.TimeStamp = time.Now()
			infoByName[info.Config.Name] = &info
		}
	}

	names := Names()
	health := make([]Health, len(names))
	var wg sync.WaitGroup
	for i, name := range names {
		if info := infoByName[name]; info != nil {
			wg.Go(func() { health[i] = healthWithRetention(ctx, nc, info) })
			continue
		}
		wg.Go(func() { health[i] = HealthOf(ctx, nc, name) })
	}
	wg.Wait()
	return health
}

// HealthOf asks one control-plane stream for its state. A failure is reported in the result's Err.
func HealthOf(ctx context.Context, nc *nats.Conn, name string) Health {
	h := Health{Stream: name}
	js := JetStream(nc)
	s, err := Find(ctx, js, name)
	if errors.Is(err, jetstream.ErrStreamNotFound) {
		h.Absent = true
		h.Err = LostError(name)
		return h
	}
	if err != nil {
		h.Err = bus.E(bus.Unavailable, "stream %s: %w", name, err)
		return h
	}
	return healthWithRetention(ctx, nc, s.CachedInfo())
}

// healthWithRetention is like healthFrom, but makes a request before it reports that an audit stream has dropped entries
// too early.
func healthWithRetention(ctx context.Context, nc *nats.Conn, info *jetstream.StreamInfo) Health {
	h := healthFrom(info)
	if h.Missing > 0 {
		state := info.State
		state.FirstTime = OldestAuditTime(ctx, nc, info)
		_, h.Missing = RetentionShortfall(h.Stream, state, info.TimeStamp)
	}
	return h
}

// healthFrom converts the info of a control-plane stream to a Health. Err is set if the stream's configuration is
// wrong.
func healthFrom(info *jetstream.StreamInfo) Health {
	name := info.Config.Name
	h := Health{Stream: name, Replicas: info.Config.Replicas, Messages: info.State.Msgs, Bytes: info.State.Bytes}
	if info.Config.Discard == jetstream.DiscardNew { // only such a stream rejects writes when it is full
		h.LimitBytes = uint64(max(0, info.Config.MaxBytes))
		h.LimitMessages = uint64(max(0, info.Config.MaxMsgs))
	}
	h.Remade = info.Config.FirstSeq > 1                                 // a repair recreates a stream with a later first sequence
	_, h.Missing = RetentionShortfall(name, info.State, info.TimeStamp) // how much of its promised retention an audit stream has dropped
	h.Err = Check(info.Config)
	if info.Cluster == nil {
		return h
	}

	h.Leader = info.Cluster.Leader
	for _, r := range info.Cluster.Replicas {
		h.Followers++
		switch {
		case r.Offline: // counts as neither current nor behind
		case r.Current:
			h.FollowersCurrent++
		default:
			h.Behind = append(h.Behind, r.Name)
		}
		h.MaxLag = max(h.MaxLag, r.Lag)
	}
	return h
}

// Peers returns the names of all nodes that have a replica of the users bucket, including nodes that are down. Callers
// use the list to tell when all nodes have responded. It takes at most 2 s.
func Peers(ctx context.Context, nc *nats.Conn) ([]string, error) {
	s, err := lookUpRepeatedly(ctx, JetStream(nc), Name(Users))
	if err != nil {
		return nil, bus.E(bus.Unavailable, "stream %s: %w", Name(Users), err)
	}

	cluster := s.CachedInfo().Cluster
	if cluster == nil || cluster.Leader == "" {
		return nil, bus.E(bus.Unavailable, "stream %s has no leader", Name(Users))
	}
	names := []string{cluster.Leader}
	for _, r := range cluster.Replicas {
		names = append(names, r.Name)
	}
	return names, nil
}

// lookUpRepeatedly looks up a stream, and resends the request every 0.5 s for up to APITimeout. It returns the first
// response.
//
// A leader that is paused or has just died never responds, and its successor responds only to new requests. Resending
// keeps both from delaying the caller. Earlier requests stay open, because on a slow link every response takes longer
// than 0.5 s.
func lookUpRepeatedly(ctx context.Context, js jetstream.JetStream, name string) (jetstream.Stream, error) {
	ctx, cancel := context.WithTimeout(ctx, APITimeout)
	defer cancel()
	type response struct {
		stream jetstream.Stream
		err    error
	}
	first := make(chan response, 1)

	for {
		go func() {
			s, err := js.Stream(ctx, name)
			select {
			case first <- response{s, err}:
			default:
			}
		}()
		select {
		case r := <-first:
			return r.stream, r.err
		case <-time.After(APITimeout / 4):
		}
	}
}

// ProbeKey is the key that Probe writes to test a stream. It starts with BarrierPrefix, so it is never mistaken for a
// record, and no compare-and-set on records matches it.
const ProbeKey = BarrierPrefix + "probe.ops"

// ProbeAll writes one record to each stream of account CTRL, all at the same time, and returns the errors by stream. A
// stream may report a leader and current replicas and still hang every write. So a rolling restart calls ProbeAll before
// it continues. It needs the operator's (ops) credentials.
func ProbeAll(ctx context.Context, nc *nats.Conn) map[string]error {
	names := Names()
	failures := make([]error, len(names))
	var writes sync.WaitGroup
	for i, name := range names {
		writes.Go(func() { failures[i] = Probe(ctx, nc, name) })
	}
	writes.Wait()

	failed := map[string]error{}
	for i, name := range names {
		if failures[i] != nil {
			failed[name] = failures[i]
		}
	}
	return failed
}

// Probe checks that a control-plane (account CTRL) stream accepts writes, by storing one test message. It needs the
// operator's (ops) credentials.
func Probe(ctx context.Context, nc *nats.Conn, name string) error {
	js := JetStream(nc)
	m := nats.NewMsg(strings.TrimSuffix(Definition(name).Subjects[0], ">") + ProbeKey)
	if Definition(name).AllowMsgTTL {
		m.Header.Set("Nats-TTL", (10 * time.Second).String())
	}

	writeCtx, cancel := context.WithTimeout(ctx, WriteTimeout)
	defer cancel()
	_, err := js.PublishMsg(writeCtx, m, jetstream.WithExpectStream(name), jetstream.WithRetryAttempts(0))
	return err
}
