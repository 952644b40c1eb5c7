package pager

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
)

// Topics and headers of the messages in which the pager records each page in the room, so that a standby can continue at the
// same escalation step. The topic is call.LAST.STEP.NAME, where LAST is the sequence number of the newest alert. Pagers of
// earlier releases also use these records, but without the last two headers.
const (
	pageTopic = "call"
	noteTopic = pageTopic + ".note" // a remark for people

	sinceHeader = bus.HeaderPrefix + "Since"        // when the escalation step began
	idHeader    = bus.HeaderPrefix + "Notification" // the ID of the notifications
	execHeader  = bus.HeaderPrefix + "Exec"         // handles for which the command has run, comma-separated
)

// pageRecord is what the topic of a page's record says.
type pageRecord struct {
	lastSeq uint64 // of the newest alert that was paged for
	step    int
}

// parseRecord parses the topic of m. ok is false unless m is the record of a page by a process of this pager.
func (s *scheduler) parseRecord(m client.Message) (r pageRecord, ok bool) {
	const tokens = 4 // call.LAST.STEP.NAME
	topic := strings.Split(m.Topic, ".")
	if m.Sender != s.state.Pager || len(topic) != tokens || topic[0] != pageTopic || topic[tokens-1] != string(s.opts.Name) {
		return r, false
	}
	r.lastSeq, _ = strconv.ParseUint(topic[1], 10, 64)
	r.step, _ = strconv.Atoi(topic[2])
	return r, true
}

// record logs that a page was sent, and publishes a record of it in the alert room for standby pagers.
func (s *scheduler) record(ctx context.Context, l *lane, p outgoingPage, result pageResult) {
	text := "paged " + joinHandles(result.reached, ", ")
	byPhoneOnly := filter(result.reached, func(h bus.Handle) bool { return !slices.Contains(result.byCommand, h) })
	if doubtful := s.cluster.unconfirmed(byPhoneOnly); doubtful != nil {
		text += ". No confirmed phone: " + joinHandles(doubtful, ", ")
	}
	if len(p.skipped) > 0 {
		text += ". " + formatSkipped(p.skipped)
	}
	s.Infof("%s", text)
	header := nats.Header{
		alerts.PagedHeader: {joinHandles(result.reached, ",")}, sinceHeader: {l.since.UTC().Format(time.RFC3339Nano)}, idHeader: {p.id},
	}
	if len(result.byCommand) > 0 {
		header.Set(execHeader, joinHandles(result.byCommand, ","))
	}
	s.ownPages[p.id] = true
	last := slices.MaxFunc(p.due, compareSeq).Seq
	s.cluster.publishAsync(ctx, client.OutgoingMessage{
		Topic: fmt.Sprintf("%s.%d.%d.%s", pageTopic, last, max(1, l.step), s.opts.Name), Data: []byte(text), Header: header,
	})
}

// applyRecord updates the escalation state from m, the room's record of a page sent by another pager process. It ignores this
// process's own records.
func (s *scheduler) applyRecord(m client.Message, r pageRecord) {
	id := m.Header.Get(idHeader)
	if s.ownPages[id] {
		delete(s.ownPages, id)
		return
	}
	e := escalation{step: r.step, since: m.Time, lastPage: m.Time}
	if since, err := time.Parse(time.RFC3339, m.Header.Get(sinceHeader)); err == nil {
		e.since = since
	}
	isEarlierRelease := id == ""
	if isEarlierRelease { // an earlier release uses one ID for a whole room, and does not slow its repeats
		id = string(s.opts.Room)
		e.step = min(e.step, max(1, len(s.cluster.cachedRoster().scheduleAt(m.Time).steps)))
	}
	s.sync()
	for _, l := range []*lane{s.lanes[kindPage], s.lanes[kindRequest]} {
		due := filter(s.due(l, m.Time), func(t *trackedAlert) bool { return t.Seq <= r.lastSeq })
		isOfLane := isEarlierRelease || strings.HasPrefix(id, notificationPrefix(s.opts.Room, l.kind))
		if len(due) == 0 || !isOfLane {
			continue
		}
		markPaged(due, due)
		l.escalation = e
		byCommand := strings.Split(m.Header.Get(execHeader), ",")
		for h := range strings.SplitSeq(m.Header.Get(alerts.PagedHeader), ",") {
			via := s.channels.routeAt(1)
			via.exec = via.exec || (s.channels.command.Command != "" && slices.Contains(byCommand, h))
			l.recordPageTo(bus.Handle(h), id, via, due)
		}
	}
}
