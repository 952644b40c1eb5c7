package appwatch

import (
	"context"
	"fmt"
	"net/url"
	"regexp"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/monitoring"
)

// Messages wait in a queue of a stream's leader until it stores them. At one of these limits nats-server drops new ones, and counts
// that nowhere. They are its defaults of max_buffered_msgs and max_buffered_size.
const (
	maxQueuedMessages = 100_000
	maxQueuedBytes    = 128 << 20
)

// A queue is filling from these figures on. The first is above what a library lets one publisher send without acknowledgements.
const (
	fillingMessages = maxQueuedMessages / 10
	fillingBytes    = maxQueuedBytes / 2
)

const queueNameSuffix = "' messages"

var queueNamePattern = regexp.MustCompile(`^\[ACC:(\S+)\] stream '([^ ]+)` + queueNameSuffix + `$`)

// serverQueue is one queue of a server. A stream takes all pending messages at once, and they are in progress until it has stored
// the last. So InProgress tells how long the queue was at that moment.
type serverQueue struct {
	Pending    int `json:"pending"`
	InProgress int `json:"in_progress"`
}

func (m monitorSource) queues(ctx context.Context) (queues map[string]serverQueue, err error) {
	err = monitoring.Get(ctx, m.monitor, "/ipqueuesz?queues="+url.QueryEscape(queueNameSuffix), &queues)
	return queues, err
}

// noteQueues gives each reader the lengths of its streams' queues. A large account is not read in every round, so its reader
// keeps the greatest.
func (w *Watcher) noteQueues(queues map[string]serverQueue) {
	for name, q := range queues {
		match := queueNamePattern.FindStringSubmatch(name)
		if match == nil {
			continue
		}
		account, isApp := bus.AppAccountOf(match[1])
		stream := match[2]
		if reader := w.readers[account]; isApp && reader != nil {
			reader.queued[stream] = max(reader.queued[stream], q.Pending, q.InProgress)
		}
	}
}

// followQueue adds the length of the stream's queue to what the last reading knew of it.
func (r *streamRecord) followQueue(queued int) {
	now := r.MeasuredAt
	if now.Sub(r.Overload.SeenAt) >= lossReportPeriod {
		r.Overload = bus.AppOverload{}
	}
	// The server does not tell the size of a queue, so the stored messages stand for those that wait.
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

func hasDropped(s *bus.AppStreamInfo) bool {
	return isRecentLoss(s.AppIntent, s.Overload.FullAt, s.MeasuredAt)
}

// describeOverload continues a sentence that begins with the stream's name.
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
