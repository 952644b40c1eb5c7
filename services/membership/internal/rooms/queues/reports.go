package queues

import (
	"bytes"
	"context"
	"encoding/json"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/tick"
)

// This file passes the reports of this node's workers on to the other nodes, in messages called bulletins. Reports
// aren't stored or resent.

const (
	bulletinSubject = "gateway.queues.bulletin"
	// bulletinInterval is the shortest time between two bulletins about the same queue.
	bulletinInterval = 20 * time.Millisecond
	// maxBulletinReports keeps a bulletin below the servers' limit for a message.
	maxBulletinReports = 4096
)

type reportKind uint8

const (
	reportFinished reportKind = iota + 1 // done, or it has its dead letter
	reportRunning
	reportHandedBack
	reportPurged // every job up to this one
)

// jobReport is news about one job, or about consecutive finished ones.
type jobReport struct {
	Seq   uint64        `json:"s"`
	More  uint64        `json:"m,omitempty"` // how many of the jobs after Seq are finished too
	Kind  reportKind    `json:"k"`
	Delay time.Duration `json:"d,omitempty"` // until the retry of a job that is handed back
}

func (r jobReport) lastSeq() uint64 { return r.Seq + r.More }

// bulletin is what a node tells the others about one queue, or about one room if Queue is empty.
type bulletin struct {
	From    string      `json:"from"`
	Room    bus.RoomID  `json:"room"`
	Queue   string      `json:"queue,omitempty"`
	Reports []jobReport `json:"reports,omitempty"`
	// IsClean says that a job room has no finished job left. Any other bulletin asks for its cleanup.
	IsClean bool `json:"clean,omitempty"`
}

// outbox has the reports that are not sent yet.
type outbox struct {
	mu      sync.Mutex
	reports map[queueID][]jobReport
	size    int
	filled  chan struct{}
}

// add queues reports about a queue's jobs for sending to the other nodes. It drops them if the outbox is full. A call
// without reports causes an empty broadcast (bulletin), which requests the room's cleanup.
func (o *outbox) add(id queueID, reports ...jobReport) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.size >= maxBacklog {
		return
	}

	if o.reports == nil {
		o.reports = map[queueID][]jobReport{}
	}
	before := o.reports[id]
	after := before
	for _, r := range reports {
		after = appendReport(after, r)
	}

	o.reports[id] = after
	o.size += len(after) - len(before)
	signal(o.filled) // wakes sendBulletins
}

// appendReport appends r to reports, or merges it into the last report if both cover consecutive finished jobs. A busy
// worker finishes its jobs in order, and every node would otherwise decode a report for each.
func appendReport(reports []jobReport, r jobReport) []jobReport {
	if len(reports) > 0 {
		last := &reports[len(reports)-1]
		if last.Kind == reportFinished && r.Kind == reportFinished && r.Seq == last.lastSeq()+1 {
			last.More += 1 + r.More // More counts the finished jobs that follow Seq
			return reports
		}
	}
	return append(reports, r)
}

func (o *outbox) take() map[queueID][]jobReport {
	o.mu.Lock()
	defer o.mu.Unlock()
	all := o.reports
	o.reports = nil
	o.size = 0
	return all
}

func signal(c chan struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// HandleAck takes note of an ack other than +TERM that a writer sends to a queue. It does not block. consumer is the name that
// clients use.
func (s *Service) HandleAck(room bus.RoomID, consumer string, seq uint64, body []byte) {
	s.report(queueID{room, strings.TrimPrefix(consumer, protocol.SharedConsumerPrefix)}, parseAck(seq, body))
}

// parseAck converts the body of a JetStream ack for job seq to a report. Anything other than an ack or a nak means that
// the job is still running.
func parseAck(seq uint64, body []byte) jobReport {
	options, isNak := bytes.CutPrefix(body, []byte("-NAK"))
	switch {
	case isNak:
		return jobReport{Seq: seq, Kind: reportHandedBack, Delay: parseNakDelay(bytes.TrimSpace(options))}
	case slices.Contains([]string{"", "+ACK", "+OK"}, string(body)):
		return jobReport{Seq: seq, Kind: reportFinished}
	}
	return jobReport{Seq: seq, Kind: reportRunning}
}

// parseNakDelay returns the delay of a nak. Like the server, it takes an unreadable delay as 0.
func parseNakDelay(text []byte) time.Duration {
	var options struct {
		Delay time.Duration `json:"delay"`
	}
	if json.Unmarshal(text, &options) != nil {
		options.Delay, _ = time.ParseDuration(string(text))
	}
	return max(options.Delay, 0)
}

// report records news about a job on this node, and queues it for the other nodes.
func (s *Service) report(id queueID, r jobReport) {
	s.progress.apply(id, []jobReport{r}, s.cfg.Now())
	s.outbox.add(id, r)
}

// sendBulletins tells the other nodes what this node's workers have reported about their jobs. It sends the reports
// that have collected in the outbox, at most once per bulletinInterval, until ctx is canceled.
func (s *Service) sendBulletins(ctx context.Context, api serverAPI) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.outbox.filled:
		}

		for id, reports := range s.outbox.take() {
			b := bulletin{Room: id.room, Queue: id.name}

			// An entry without reports is how this node asks for a room's finished jobs to be removed. Send it as an
			// empty bulletin, which the loop below wouldn't.
			if len(reports) == 0 {
				s.broadcast(api, b)
			}

			// Send the reports in chunks. The range clause assigns each chunk directly to b.Reports.
			for b.Reports = range slices.Chunk(reports, maxBulletinReports) {
				s.broadcast(api, b)
			}
		}

		_ = tick.Pause(ctx, bulletinInterval) // the select above handles cancellation
	}
}

// broadcast sends a bulletin to all nodes, including this one.
func (s *Service) broadcast(api serverAPI, b bulletin) {
	b.From = s.instance
	if data, err := json.Marshal(b); err == nil {
		_ = api.nc.Publish(bulletinSubject, data) // a lost report only keeps a job in its room for longer
	}
}

// handleBulletin processes a node's broadcast about job progress. It records the reports of other nodes, and starts the
// cleanup of a job room if jobs have finished or a cleanup was requested.
func (s *Service) handleBulletin(m *nats.Msg) {
	var b bulletin
	if json.Unmarshal(m.Data, &b) != nil {
		return
	}

	if b.From != s.instance && len(b.Reports) > 0 { // this node's own reports are already recorded
		s.progress.apply(queueID{b.Room, b.Queue}, b.Reports, s.cfg.Now())
	}

	hasFinished := slices.ContainsFunc(b.Reports, func(r jobReport) bool { return r.Kind == reportFinished || r.Kind == reportPurged })
	switch {
	case b.IsClean:
		s.cleanups.markClean(b.Room, s.cfg.Now())
	case hasFinished, b.Queue == "": // a bulletin without a queue only requests the room's cleanup
		s.scheduleCleanup(b.Room)
	}
}
