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

// parseRecord parses the topic of m, if m is the record that a process of this pager published after sending a page.
// Otherwise ok is false.
func (s *scheduler) parseRecord(m client.Message) (r pageRecord, ok bool) {
	const tokens = 4 // call.<newest alert paged for>.<escalation step>.<pager name>
	topic := strings.Split(m.Topic, ".")
	if m.Sender != s.state.Pager || len(topic) != tokens || topic[0] != pageTopic || topic[tokens-1] != string(s.opts.Name) {
		return r, false
	}

	r.lastSeq, _ = strconv.ParseUint(topic[1], 10, 64)
	r.step, _ = strconv.Atoi(topic[2])
	return r, true
}

// publishRecord logs that a page was sent, and publishes a record of it in the alert room, so that a standby pager can
// continue the escalation. l holds that escalation. The record's text is for people, as in "paged alice, bob. No
// confirmed phone: bob". Its topic and headers are for the standby.
func (s *scheduler) publishRecord(ctx context.Context, l *lane, page outgoingPage, result pageResult) {
	text := "paged " + joinHandles(result.reached, ", ")
	byPhoneOnly := filter(result.reached, func(h bus.Handle) bool { return !slices.Contains(result.byCommand, h) })
	if unconfirmed := s.cluster.unconfirmed(byPhoneOnly); unconfirmed != nil { // users who never confirmed that their phone receives pages
		text += ". No confirmed phone: " + joinHandles(unconfirmed, ", ")
	}
	if len(page.skipped) > 0 {
		text += ". " + formatSkipped(page.skipped)
	}
	s.Infof("%s", text)

	header := nats.Header{
		alerts.PagedHeader: {joinHandles(result.reached, ",")}, sinceHeader: {l.since.UTC().Format(time.RFC3339Nano)}, idHeader: {page.id},
	}
	if len(result.byCommand) > 0 {
		header.Set(execHeader, joinHandles(result.byCommand, ","))
	}

	// Remember the ID, so that applyRecord ignores this record when it comes back from the room.
	s.pendingRecordIDs[page.id] = true
	lastSeq := slices.MaxFunc(page.due, compareSeq).Seq
	s.cluster.publishAsync(ctx, client.OutgoingMessage{
		Topic: fmt.Sprintf("%s.%d.%d.%s", pageTopic, lastSeq, max(1, l.step), s.opts.Name), Data: []byte(text), Header: header, // call.<newest alert paged for>.<escalation step>.<pager name>
	})
}

// applyRecord updates the escalation state from m, the room's record of a page sent by another pager process. record is
// m's parsed topic. It ignores this process's own records.
func (s *scheduler) applyRecord(m client.Message, record pageRecord) {
	id := m.Header.Get(idHeader)
	if s.pendingRecordIDs[id] {
		delete(s.pendingRecordIDs, id)
		return
	}

	recorded := escalation{step: record.step, since: m.Time, lastPage: m.Time}
	if since, err := time.Parse(time.RFC3339, m.Header.Get(sinceHeader)); err == nil {
		recorded.since = since
	}

	// A record without an ID comes from an earlier release. Those use the room's name as the ID of every notification,
	// and count each repeat as a further step. Cap the step at the schedule's last, or repeats would be slowed down as
	// if many had passed.
	isEarlierRelease := id == ""
	if isEarlierRelease {
		id = string(s.opts.Room)
		recorded.step = min(recorded.step, max(1, len(s.cluster.cachedRoster().scheduleAt(m.Time).steps)))
	}

	// Treat the alerts that the page covered as paged. Alerts and access requests escalate separately, each in its own
	// lane.
	s.syncOpenAlerts()
	for _, l := range []*lane{s.lanes[kindPage], s.lanes[kindRequest]} {
		due := filter(s.dueAlerts(l, m.Time), func(t *trackedAlert) bool { return t.Seq <= record.lastSeq })
		belongsToLane := isEarlierRelease || strings.HasPrefix(id, notificationPrefix(s.opts.Room, l.kind))
		if len(due) == 0 || !belongsToLane {
			continue
		}

		markPaged(due, due /* shown */)
		l.escalation = recorded
		byCommand := strings.Split(m.Header.Get(execHeader), ",")
		for user := range strings.SplitSeq(m.Header.Get(alerts.PagedHeader), ",") {
			// Note how each user was reached, so that later updates use the same channels. Assume those of the first
			// step, plus the command if the record says that it ran.
			via := s.channels.routeAt(1)
			via.exec = via.exec || (s.channels.command.Command != "" && slices.Contains(byCommand, user))
			l.recordPageTo(bus.Handle(user), id, via, due)
		}
	}
}
