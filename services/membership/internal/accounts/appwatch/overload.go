package appwatch

import (
	"context"
	"fmt"
	"net/url"
	"regexp"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/sys"
)

// Messages wait in a queue on the stream's leader until it stores them. At either of these limits, nats-server drops
// new messages without counting them. The values are its defaults for max_buffered_msgs and max_buffered_size.
const (
	maxQueuedMessages = 100_000
	maxQueuedBytes    = 128 << 20
)

// A queue counts as filling up from these thresholds. The first is more than a client library lets one publisher send
// without acknowledgements.
const (
	fillingMessages = maxQueuedMessages / 10
	fillingBytes    = maxQueuedBytes / 2
)

const queueNameSuffix = "' messages"

var queueNamePattern = regexp.MustCompile(`^\[ACC:(\S+)\] stream '([^ ]+)` + queueNameSuffix + `$`)

func (m monitorSource) queues(ctx context.Context) (queues map[string]sys.Queue, err error) {
	err = m.monitor.Read(ctx, "/ipqueuesz?queues="+url.QueryEscape(queueNameSuffix), &queues)
	return queues, err
}

// recordQueueLengths passes the lengths of the server's stream queues to the pollers of the streams' accounts. A large
// account isn't polled in every round, so its poller keeps the maximum.
func (w *Watcher) recordQueueLengths(queues map[string]sys.Queue) {
	for name, q := range queues {
		match := queueNamePattern.FindStringSubmatch(name)
		if match == nil {
			continue // not a stream's message queue
		}

		account, isApp := bus.AppAccountOf(match[1])
		stream := match[2]
		if reader := w.pollers[account]; isApp && reader != nil {
			reader.maxQueueLengths[stream] = max(reader.maxQueueLengths[stream], q.Pending, q.InProgress)
		}
	}
}

// updateOverload records in r.Overload whether the stream's queue of messages waiting to be stored is filling up or
// full. queued is the queue's greatest length since the last poll.
func (r *streamRecord) updateOverload(queued int) {
	now := r.MeasuredAt
	if now.Sub(r.Overload.SeenAt) >= lossReportPeriod {
		r.Overload = bus.AppOverload{} // the last overload is too old to report
	}
	// The server doesn't report a queue's size in bytes, so estimate it from the average stored message.
	queuedBytes := uint64(queued) * (r.Bytes / max(r.Messages, 1))
	if queued < fillingMessages && queuedBytes < fillingBytes {
		return
	}

	r.Overload.Queued = max(r.Overload.Queued, queued)
	r.Overload.SeenAt = now
	if queued >= maxQueuedMessages {
		r.Overload.FullAt = now
	}
}

// hasDropped reports whether the stream's queue was recently full, so that the server dropped messages.
func hasDropped(s *bus.AppStreamInfo) bool {
	return isRecentLoss(s.AppIntent, s.Overload.FullAt, s.MeasuredAt)
}

// describeOverload describes how far a stream's queue of unstored messages has filled up. The text continues a sentence
// that begins with the stream's name.
func describeOverload(s *bus.AppStreamInfo) string {
	ago := func(at time.Time) string {
		if age := s.MeasuredAt.Sub(at); age >= time.Minute {
			return formatMinutes(age) + " ago"
		}
		return "in the last minute"
	}

	text := fmt.Sprintf("is overloaded: up to %d messages have waited to be stored, most recently %s. A full queue drops new ones.",
		s.Overload.Queued, ago(s.Overload.SeenAt))
	if hasDropped(s) {
		text = fmt.Sprintf("is overloaded, and has dropped messages: its queue was full %s.", ago(s.Overload.FullAt))
	}
	if s.Replicas == 1 && !s.Memory {
		text += " With one replica it stores them more slowly than with three."
	}
	return text
}
