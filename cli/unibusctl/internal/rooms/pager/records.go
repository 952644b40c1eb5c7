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
	"unibus.internal/bus/wire/lists"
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

// publishRecord logs that a page was sent, and publishes a record of it in the alert room. The record has two
// audiences. People read its text, such as "paged alice, bob. No confirmed phone: bob". A standby pager reads its topic
// and headers, so that it can continue the escalation after a failover.
//
// paging holds the current escalation step and when it began.
func (s *scheduler) publishRecord(ctx context.Context, paging *lane, page outgoingPage, result pageResult) {
	text := "paged " + joinHandles(result.reached, ", ")

	// A user is reached by a push notification to their phone, by the operator's shell command, or both. Point out
	// those who got only the push, and never confirmed that their phone receives pages.
	byPhoneOnly := lists.Filter(result.reached, func(h bus.Handle) bool { return !slices.Contains(result.reachedByCommand, h) })
	if unconfirmed := s.cluster.unconfirmed(byPhoneOnly); unconfirmed != nil {
		text += ". No confirmed phone: " + joinHandles(unconfirmed, ", ")
	}
	if len(page.skipped) > 0 { // people who should have been paged, but can't be
		text += ". " + formatSkipped(page.skipped)
	}
	s.Infof("%s", text)

	header := nats.Header{
		alerts.PagedHeader: {joinHandles(result.reached, ",")}, sinceHeader: {paging.since.UTC().Format(time.RFC3339Nano)}, idHeader: {page.id},
	}
	if len(result.reachedByCommand) > 0 {
		header.Set(execHeader, joinHandles(result.reachedByCommand, ","))
	}

	// This process will read the record back from the room. Remember its ID, so that it is ignored then.
	s.pendingRecordIDs[page.id] = true

	// The topic is call.SEQ.STEP.PAGER, such as call.42.2.main. SEQ is the message of the newest alert that the page
	// was for (page.due). STEP is the escalation step, counting from 1.
	lastSeq := slices.MaxFunc(page.due, compareSeq).Seq
	s.cluster.publishAsync(ctx, client.OutgoingMessage{
		Topic: fmt.Sprintf("%s.%d.%d.%s", pageTopic, lastSeq, max(1, paging.step), s.opts.Name), Data: []byte(text), Header: header,
	})
}

// applyRecord catches up with a page that another pager process has sent, so that this process can continue the
// escalation instead of starting over. Pagers publish a record of each page in the alert room. m is such a record, and
// record is its parsed topic. This process's own records are ignored.
func (s *scheduler) applyRecord(m client.Message, record pageRecord) {
	id := m.Header.Get(idHeader)
	if s.pendingRecordIDs[id] {
		delete(s.pendingRecordIDs, id)
		return
	}

	// Work out the sender's escalation state. If the header doesn't say when the step began, use the time of the
	// record.
	recorded := escalation{step: record.step, since: m.Time, lastPage: m.Time}
	if since, err := time.Parse(time.RFC3339, m.Header.Get(sinceHeader)); err == nil {
		recorded.since = since
	}

	// Older releases send no ID, because they use the room's name for every notification. Their step number also keeps
	// growing with each repeat. Here a high number means a long pause, because each step beyond the schedule doubles
	// the interval. So take step 9 of a two-step schedule as step 2.
	isFromOlderRelease := id == ""
	if isFromOlderRelease {
		id = string(s.opts.Room)
		recorded.step = min(recorded.step, max(1, len(s.cluster.cachedRoster().scheduleAt(m.Time).steps)))
	}

	// Alerts and access requests escalate separately, each in its own lane. The ID's prefix shows which lane the page
	// was for. Adopt the state there, and mark the alerts that the page covered as paged.
	s.syncOpenAlerts()
	for _, l := range []*lane{s.lanes[kindPage], s.lanes[kindRequest]} {
		due := lists.Filter(s.dueAlerts(l, m.Time), func(t *trackedAlert) bool { return t.Seq <= record.lastSeq })
		belongsToLane := isFromOlderRelease || strings.HasPrefix(id, notificationPrefix(s.opts.Room, l.kind))
		if len(due) == 0 || !belongsToLane {
			continue
		}

		// The record doesn't say which alerts the page's text had room for, so assume all of them.
		markPaged(due, due /* shown */)
		l.escalation = recorded
		byCommand := strings.Split(m.Header.Get(execHeader), ",")
		for user := range strings.SplitSeq(m.Header.Get(alerts.PagedHeader), ",") {
			// Later updates must go through the same channels as the page. The record lists only the users for whom the
			// shell command ran (exec). Beyond that, assume the channels of escalation step 1.
			via := s.channels.channelsForStep(1)
			via.exec = via.exec || (s.channels.command.Command != "" && slices.Contains(byCommand, user))
			l.recordPageTo(bus.Handle(user), id, via, due)
		}
	}
}
