package appwatch

import (
	"context"
	"errors"
	"time"

	"unibus.internal/bus"
)

const (
	readInterval = 10 * time.Second
	// An account is read less often if reading it takes more than 1/restFactor of the time, but at least once in maxReadInterval.
	restFactor      = 50
	maxReadInterval = time.Minute
	readTimeout     = 15 * time.Second
	// oversizeInterval is how long a node waits before it repeats a request whose response was too large. Each attempt makes
	// the server build the whole response in memory.
	oversizeInterval = 10 * time.Minute

	// A node reports at most so many streams and consumers of one account.
	maxStreams   = 5000
	maxConsumers = 20_000
)

// reading is what one node has read of one account. It never changes once it is made.
type reading struct {
	At           time.Time         `json:"at"`
	IsIncomplete bool              `json:"incomplete,omitzero"`
	Disk         int64             `json:"disk"`
	Memory       int64             `json:"memory"`
	Streams      []streamRecord    `json:"streams"`   // the streams of which this node has a replica
	Consumers    []*consumerRecord `json:"consumers"` // the consumers that this node leads or has just led, and those without a leader
	Notices      []notice          `json:"notices,omitempty"`
}

// accountReader reads one account from the node's own server.
type accountReader struct {
	account bus.AppAccount
	node    string
	server  source
	now     func() time.Time

	last                     *reading
	dueAt                    time.Time
	consumersDueAt, allDueAt time.Time // when to ask again after a response that was too large

	queued map[string]int // by stream: the greatest length of its queue since the last reading
}

// readIfDue returns a new reading of the account, or nil if the last reading is still valid. After an error the node
// must not report, so that its streams count as those of a node that is down.
func (a *accountReader) readIfDue(ctx context.Context, h *history) (*reading, error) {
	began := a.now()
	if began.Before(a.dueAt) {
		return nil, nil
	}
	held, isComplete, err := a.fetch(ctx)
	if errors.Is(err, errNoJetStream) {
		return nil, err
	}
	// Subtract half an interval, so that the round that comes at the end of the pause finds the account due.
	a.dueAt = began.Add(min(restFactor*a.now().Sub(began), maxReadInterval) - readInterval/2)
	switch {
	case err == nil:
		a.last = a.interpret(held, h, began)
		a.last.IsIncomplete = a.last.IsIncomplete || !isComplete
		clear(a.queued)
	case a.last != nil && began.Sub(a.last.At) < maxHistoryGap: // keep the last reading, whose time shows its age
		return nil, nil
	default:
		a.last = &reading{At: began, IsIncomplete: true}
		clear(a.queued)
	}
	return a.last, nil
}

// fetch reads the account from the server. It leaves out the consumers, and then the streams, if the response is
// too large with them.
func (a *accountReader) fetch(ctx context.Context) (held serverAccount, isComplete bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, readTimeout)
	defer cancel()
	for _, attempt := range []struct {
		withConsumers bool
		dueAt         *time.Time
	}{{true, &a.consumersDueAt}, {false, &a.allDueAt}} {
		if a.now().Before(*attempt.dueAt) {
			continue
		}
		held, err = a.server.account(ctx, a.account, attempt.withConsumers)
		if !errors.Is(err, errTooLarge) {
			return held, attempt.withConsumers, err
		}
		*attempt.dueAt = a.now().Add(oversizeInterval)
	}
	return serverAccount{}, false, nil
}

func (a *accountReader) interpret(held serverAccount, h *history, now time.Time) *reading {
	r := &reading{At: now, Disk: held.Disk, Memory: held.Memory, IsIncomplete: len(held.Streams) > maxStreams}
	r.Notices = a.listNotices(held, h, now)
	wasLeaderless := map[string]bool{}
	if a.last != nil {
		for _, s := range a.last.Streams {
			wasLeaderless[s.Name] = s.Leader == ""
		}
	}
	for i := range min(len(held.Streams), maxStreams) {
		s := &held.Streams[i]
		info := describeStream(a.account, s, a.node, wasLeaderless[s.Name], now)
		judged := judgeStream(info, s, a.node, h)
		judged.followQueue(a.queued[s.Name])
		r.Streams = append(r.Streams, judged)
		for j := range s.Consumers {
			c := &s.Consumers[j]
			record := a.recordOf(s, c, h.consumers[consumerKey{streamKey{a.account, s.Name}, c.Name}], now)
			switch {
			case record == nil:
			case len(r.Consumers) == maxConsumers:
				r.IsIncomplete = true
			default:
				r.Consumers = append(r.Consumers, record)
			}
		}
	}
	return r
}

// recordOf returns what this node reports of a consumer, or nil if that is up to another node.
func (a *accountReader) recordOf(s *serverStream, c *serverConsumer, last *consumerRecord, now time.Time) *consumerRecord {
	switch c.Group.Leader {
	case a.node:
		return evaluateConsumer(a.account, s, c, last, now)
	case "":
		if last == nil {
			last = newConsumerRecord(a.account, s, c, now)
		}
		return last.asUnavailable()
	}
	// The new leader may have read its server before the election. Until it reports, the consumer must not seem deleted.
	if last != nil && now.Sub(last.MeasuredAt) < maxHistoryGap && last.Leader != c.Group.Leader {
		return last
	}
	return nil
}

func (r *consumerRecord) asUnavailable() *consumerRecord {
	unavailable := *r
	unavailable.Condition = bus.AppUnavailable
	unavailable.Leader = ""
	unavailable.StalledSince = time.Time{}
	return &unavailable
}
