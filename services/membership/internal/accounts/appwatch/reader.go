package appwatch

import (
	"context"
	"errors"
	"time"

	"unibus.internal/bus"
)

const (
	pollInterval = 10 * time.Second
	// An account is polled less often if polling it takes more than 1/pollPauseFactor of the time, but at least once
	// every maxPollInterval.
	pollPauseFactor = 50
	maxPollInterval = time.Minute
	pollTimeout     = 15 * time.Second
	// oversizeInterval is how long a node waits before it repeats a request whose response was too large. Each attempt makes
	// the server build the whole response in memory.
	oversizeInterval = 10 * time.Minute

	// A node reports at most this many streams and consumers per account.
	maxStreams   = 5000
	maxConsumers = 20_000
)

// accountPoll is the result of one node polling one account. It is immutable once built.
type accountPoll struct {
	At           time.Time         `json:"at"`
	IsIncomplete bool              `json:"incomplete,omitzero"`
	Disk         int64             `json:"disk"`
	Memory       int64             `json:"memory"`
	Streams      []streamRecord    `json:"streams"`   // the streams of which this node has a replica
	Consumers    []*consumerRecord `json:"consumers"` // the consumers that this node leads or has just led, and those without a leader
	Notices      []vanishNotice    `json:"notices,omitempty"`
}

// accountPoller polls the local nats-server for one account's statistics.
type accountPoller struct {
	account bus.AppAccount
	node    string
	server  statsSource
	now     func() time.Time

	writeError func(account bus.AppAccount, stream string) string // see Config.WriteError; may be nil

	lastPoll                         *accountPoll
	dueAt                            time.Time
	retryConsumersAt, retryStreamsAt time.Time // set after a response that was too large

	maxQueueLengths map[string]int // by stream, since the last poll
}

// pollIfDue asks the local server for the account's statistics, and evaluates them against h, the history of earlier
// polls. It returns nil if the caller should keep using the previous poll: either no new one is due, or the request
// failed and the previous one is recent enough.
//
// It returns an error only if the server has JetStream disabled. The node must then send no report, so that its streams
// are treated like those of a node that is down.
func (a *accountPoller) pollIfDue(ctx context.Context, h *history) (*accountPoll, error) {
	startedAt := a.now()
	if startedAt.Before(a.dueAt) {
		return nil, nil
	}

	account, isComplete, err := a.fetch(ctx)
	if errors.Is(err, errNoJetStream) {
		return nil, err
	}
	// Poll expensive accounts less often, to spend at most 1/50 of the time on each (pollPauseFactor). A poll that took
	// 0.6 s is next due after 30 s. The longest pause is maxPollInterval.
	//
	// This function is only called every pollInterval, so subtract half of that to round to the nearest call.
	a.dueAt = startedAt.Add(min(pollPauseFactor*a.now().Sub(startedAt), maxPollInterval) - pollInterval/2)

	switch {
	case err == nil:
		a.lastPoll = a.buildPoll(account, h, startedAt)
		a.lastPoll.IsIncomplete = a.lastPoll.IsIncomplete || !isComplete
		clear(a.maxQueueLengths) // these are the peak queue lengths since the last poll, so start over
	case a.lastPoll != nil && startedAt.Sub(a.lastPoll.At) < maxHistoryGap:
		// The request failed. Keep the previous poll, whose timestamp shows its age.
		return nil, nil
	default:
		// The request failed, and there is no recent poll to fall back on.
		a.lastPoll = &accountPoll{At: startedAt, IsIncomplete: true}
		clear(a.maxQueueLengths)
	}
	return a.lastPoll, nil
}

// fetch requests the account's streams and consumers from the server. If the response is too large, it tries again
// without consumers, and if that is too large as well, it returns an empty account. In both cases isComplete is false,
// and the oversized request isn't repeated for oversizeInterval.
func (a *accountPoller) fetch(ctx context.Context) (account serverAccount, isComplete bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, pollTimeout)
	defer cancel()

	// Try with consumers, and then without. dueAt is when that kind of request may be made again.
	for _, attempt := range []struct {
		withConsumers bool
		dueAt         *time.Time
	}{{true, &a.retryConsumersAt}, {false, &a.retryStreamsAt}} {
		if a.now().Before(*attempt.dueAt) {
			continue
		}
		account, err = a.server.account(ctx, a.account, attempt.withConsumers)
		if !errors.Is(err, errTooLarge) {
			return account, attempt.withConsumers, err
		}
		*attempt.dueAt = a.now().Add(oversizeInterval)
	}
	return serverAccount{}, false, nil
}

// buildPoll turns the server's response about an account into stream and consumer records, and detects problems by
// comparing them with h, the history of earlier polls. The result is marked incomplete if it exceeds maxStreams or
// maxConsumers.
func (a *accountPoller) buildPoll(account serverAccount, h *history, now time.Time) *accountPoll {
	poll := &accountPoll{At: now, Disk: account.Disk, Memory: account.Memory, IsIncomplete: len(account.Streams) > maxStreams}
	poll.Notices = a.listNotices(account, h, now)

	wasLeaderless := map[string]bool{}
	if a.lastPoll != nil {
		for _, s := range a.lastPoll.Streams {
			wasLeaderless[s.Name] = s.Leader == ""
		}
	}

	for i := range min(len(account.Streams), maxStreams) {
		s := &account.Streams[i]
		info := describeStream(a.account, s, a.node, wasLeaderless[s.Name], now)
		a.markIfStopped(&info)
		streamRec := evaluateStream(info, s, a.node, h)
		streamRec.updateOverload(a.maxQueueLengths[s.Name])
		poll.Streams = append(poll.Streams, streamRec)

		for j := range s.Consumers {
			c := &s.Consumers[j]
			consumerRec := a.consumerRecordToReport(s, c, h.consumers[consumerKey{streamKey{a.account, s.Name}, c.Name}], now)
			switch {
			case consumerRec == nil: // another node reports this consumer
			case len(poll.Consumers) == maxConsumers:
				poll.IsIncomplete = true
			default:
				poll.Consumers = append(poll.Consumers, consumerRec)
			}
		}
	}
	return poll
}

// markIfStopped marks the local replica as unavailable if a write error has stopped it. The server's statistics don't
// show that: a stopped replica keeps naming the last leader that it knew. If the other replicas still work, the merge
// prefers their leader's record.
func (a *accountPoller) markIfStopped(info *bus.AppStreamInfo) {
	if a.writeError == nil {
		return
	}
	info.WriteError = a.writeError(a.account, info.Name)
	if info.WriteError != "" {
		info.Condition = bus.AppUnavailable
		info.Leader = ""
		info.CurrentReplicas = 0
	}
}

// consumerRecordToReport returns the record that this node should report for consumer c of stream s, or nil if that is
// up to another node. Normally the consumer's leader reports it. last is the previous record from any node, or nil.
func (a *accountPoller) consumerRecordToReport(s *serverStream, c *serverConsumer, last *consumerRecord, now time.Time) *consumerRecord {
	switch c.Group.Leader {
	case a.node:
		return evaluateConsumer(a.account, s, c, last, now)
	case "": // no leader
		if last == nil {
			last = newConsumerRecord(a.account, s, c, now)
		}
		return last.asUnavailable()
	}
	// Another node leads the consumer. If that node has just been elected, its latest poll may be from before the
	// election, and so omit the consumer. Repeat the last record until it reports, so that the consumer doesn't appear
	// deleted.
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
