package pager

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/alerts"
	"unibus.internal/cli/unibusctl/ntfy"
	"unibus.internal/cli/unibusctl/term"
)

const (
	// A failed page is retried after minRetryInterval, and the delay doubles each time up to maxRetryInterval. Failed requests
	// also count against ntfy's rate limit.
	minRetryInterval, maxRetryInterval = 10 * time.Second, time.Minute
	// idleInterval is the longest time between two runs of the scheduler.
	idleInterval = time.Minute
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

// The kinds of notifications. A person has at most one of each kind for a room.
const (
	kindPage    = "page"    // alerts that ring
	kindRequest = "request" // pending access requests, which ring for the owners of their rooms
	kindInfo    = "info"    // alerts below the threshold, and access that was granted without approval
	kindNote    = "note"    // somebody is skipped, or soon will be
	kindOutage  = "outage"  // the pager has lost the cluster
	kindStopped = "stopped" // the pager has lost its access
	kindConfirm = "confirm" // asks to confirm a new subscription
)

// cluster is what the scheduler needs from the bus.
type cluster interface {
	// cachedRoster returns the last known room members. currentRoster reloads them first.
	cachedRoster() roster
	currentRoster(ctx context.Context) roster
	// owners returns the owners of a room. If the request fails, it returns the last known owners.
	owners(ctx context.Context, room bus.RoomID) []bus.Handle
	// deleted returns the sequence numbers in seqs whose messages are known to be deleted.
	deleted(ctx context.Context, seqs []uint64) []uint64
	// unconfirmed returns those users in people who have not confirmed that their phone receives pages.
	unconfirmed(people []bus.Handle) []bus.Handle
	// isStillActive reports whether this process is still the active pager. Another one may have taken over while it was
	// paused.
	isStillActive(ctx context.Context) bool
	// publishAsync publishes m to the alert room without waiting for the result, because paging must continue when the cluster
	// has no quorum.
	publishAsync(ctx context.Context, m client.OutgoingMessage)
}

// scheduler decides who is paged for which alerts, and when. Only one goroutine uses it.
type scheduler struct {
	*term.Console
	opts     Options
	cluster  cluster
	channels *channels
	now      func() time.Time

	state    alerts.State
	next     uint64     // all messages before this sequence number are applied
	open     []*tracked // as of the last call of sync
	byKey    map[alertKey]*tracked
	lanes    map[string]*lane
	ownPages map[string]bool // IDs of the pages whose records have not come back yet

	nextUpdateAt  time.Time // no silent update before this time
	hasUpdates    bool      // a silent update waits for that time
	quotaWarnedAt time.Time
}

// alertKey identifies one occurrence of an alert. An alert that fires again has the same ID but a new sequence number.
type alertKey struct {
	id  string
	seq uint64
}

func keyOf(a alerts.Alert) alertKey { return alertKey{a.ID(), a.Seq} }

// tracked is an alert together with the pager's record of paging for it. Notifications may still refer to it after the alert
// has ended.
type tracked struct {
	alerts.Alert
	groupID   string
	pagedFor  time.Time // its DueAt when it was last paged for
	isShown   bool      // the last page named it
	hasEnded  bool
	outcome   string // how it has ended, if that is news
	isDeleted bool
}

func (t *tracked) isPaged() bool { return !t.pagedFor.IsZero() && t.pagedFor.Equal(t.DueAt()) }

func (t *tracked) isFiring(now time.Time) bool { return !t.hasEnded && t.Status(now) == alerts.Firing }

// lane holds the paging state for one kind of notification, such as pages or access requests. All alerts in a lane share one
// notification and one escalation, because a hundred notifications would bury the important one. Access requests have their
// own lane, so that a request waiting for an owner does not escalate alerts.
type lane struct {
	kind string
	escalation
	phones map[bus.Handle]*phone

	unreached     []bus.Handle // whom the last page has failed to reach
	retryAt       time.Time
	retryInterval time.Duration
}

// phone describes the notification that is currently shown on one user's phone.
type phone struct {
	id     string // at ntfy; empty: there is none
	via    route
	alerts []*tracked
	text   string // as last sent; empty: another worker has sent it
}

func newScheduler(c *term.Console, o Options, pager bus.UserKey, cl cluster, ch *channels) *scheduler {
	s := &scheduler{
		Console: c, opts: o, cluster: cl, channels: ch, now: ch.now, state: alerts.State{Pager: pager},
		byKey: map[alertKey]*tracked{}, lanes: map[string]*lane{}, ownPages: map[string]bool{},
	}
	for _, kind := range []string{kindPage, kindRequest, kindInfo} {
		s.lanes[kind] = &lane{kind: kind, phones: map[bus.Handle]*phone{}}
	}
	return s
}

// apply updates the scheduler with the next message from the alert room. from is the message's sender.
func (s *scheduler) apply(m client.Message, from bus.MemberInfo) {
	s.noteEvents(s.state.Apply(m, from))
	s.next = m.Next
	if topic := strings.Split(m.Topic, "."); m.Sender == s.state.Pager && len(topic) == 4 && topic[0] == pageTopic &&
		topic[3] == string(s.opts.Name) {
		s.applyRecord(m, topic)
	}
}

func (s *scheduler) noteEvents(events []alerts.Event) {
	for _, e := range events {
		t := s.byKey[keyOf(e.Alert)]
		if t == nil {
			continue
		}
		switch t.Alert = e.Alert; {
		case e.Kind == alerts.Acked:
			s.nextUpdateAt = time.Time{} // the others may go back to sleep
		case e.Kind == alerts.Closed && t.AckedBy == "":
			t.outcome = "Closed"
		case e.Kind == alerts.Resolved && e.By != "":
			t.outcome = "Resolved by " + e.By
		case e.Kind == alerts.Resolved:
			t.outcome = "Resolved"
		}
	}
}

// remove drops the alerts reported by the deleted message seq. The next call to run removes their text from users'
// notifications.
func (s *scheduler) remove(seq uint64) {
	s.state.Remove(seq)
	for _, l := range s.lanes {
		for _, p := range l.phones {
			for _, t := range p.alerts {
				t.isDeleted = t.isDeleted || t.Seq == seq
			}
		}
	}
}

// sync updates s.open and s.byKey to match the open alerts in s.state, and marks the other tracked alerts as ended.
func (s *scheduler) sync() {
	for _, t := range s.open {
		t.hasEnded = true
	}
	s.open = nil
	for _, a := range s.state.Open() {
		t := s.byKey[keyOf(a)]
		if t == nil {
			t = &tracked{}
			s.byKey[keyOf(a)] = t
		}
		t.Alert = a
		t.groupID = a.GroupID()
		t.hasEnded = false
		t.outcome = ""
		s.open = append(s.open, t)
	}
	maps.DeleteFunc(s.byKey, func(_ alertKey, t *tracked) bool { return t.hasEnded })
}

func (s *scheduler) kindOf(t *tracked) string {
	switch {
	case !t.Rings(s.opts.MinSeverity):
		return kindInfo
	case t.Room != "":
		return kindRequest
	}
	return kindPage
}

// due returns the firing alerts that belong to lane l, that is, those that are neither acknowledged nor snoozed.
func (s *scheduler) due(l *lane, now time.Time) []*tracked {
	return filter(s.open, func(t *tracked) bool { return t.isFiring(now) && s.kindOf(t) == l.kind })
}

func demandOf(due []*tracked) (d demand) {
	var worstPaged, worstNew alerts.Severity
	isAnyShown := false
	for _, t := range due {
		if t.isPaged() {
			d.hasPaged = true
			worstPaged = max(worstPaged, t.Level())
			isAnyShown = isAnyShown || t.isShown
		} else {
			d.hasNew = true
			worstNew = max(worstNew, t.Level())
		}
	}
	// After a button has acknowledged all that a page showed, the rest is new to everybody.
	d.hasNew, d.isUrgent = d.hasNew || !isAnyShown, (d.hasNew && worstNew > worstPaged) || !isAnyShown
	return d
}

func (s *scheduler) policy(l *lane, plan schedule) policy {
	p := policy{steps: max(1, len(plan.steps)), wait: s.opts.Wait, isSaving: s.channels.hasUsed(savingShare)}
	if l.kind == kindRequest {
		p.steps = 1
	}
	return p
}

// run sends one round of the pages and updates that are due, and returns how long to wait before calling it again.
func (s *scheduler) run(ctx context.Context) time.Duration {
	now := s.now()
	s.noteEvents(s.state.Expire(now))
	s.sync()
	wait := idleInterval
	if at := s.state.NextChange(); !at.IsZero() {
		wait = min(wait, at.Sub(now))
	}
	for _, l := range []*lane{s.lanes[kindPage], s.lanes[kindRequest]} {
		due := s.due(l, now)
		if len(due) == 0 {
			l.unreached = nil
			l.retryInterval = 0
			continue
		}
		at, _ := l.next(demandOf(due), s.policy(l, s.cluster.cachedRoster().scheduleAt(now)), now)
		isRetry := len(l.unreached) > 0 && l.retryAt.Before(at) && now.Before(at)
		if isRetry {
			at = l.retryAt
		}
		if !now.Before(at) {
			s.page(ctx, l, isRetry)
			return 0
		}
		wait = min(wait, at.Sub(now))
	}
	s.addInfo(ctx, now)
	return max(0, min(wait, s.update(ctx, now)))
}

// page sends a page for l's due alerts to the users of the next escalation step. If isRetry is set, it pages only the users
// whom the previous page failed to reach.
func (s *scheduler) page(ctx context.Context, l *lane, isRetry bool) {
	if !s.cluster.isStillActive(ctx) {
		return
	}
	members := s.cluster.currentRoster(ctx)
	due := s.dropDeleted(ctx, l)
	if isRetry { // newer alerts are for all people of the step
		due = filter(due, (*tracked).isPaged)
	}
	if len(due) == 0 {
		return
	}
	now := s.now()
	d := demandOf(due)
	plan := members.scheduleAt(now)
	rules := s.policy(l, plan)
	who := slices.Clone(l.unreached)
	if !isRetry {
		_, l.escalation = l.next(d, rules, now)
		who = append(who, s.recipients(ctx, l, due, members, d.hasNew)...)
	}
	pageable := members.pageable(now)
	who = filter(sortHandles(who), func(h bus.Handle) bool { return slices.Contains(pageable, h) })

	c := composePage(s.opts.Room, due, plan.skipped)
	id := newNotificationID(s.opts.Room, l.kind, now)
	markPaged(due, slices.Concat(c.shown...))
	deliveries := make([]delivery, len(who))
	for i, h := range who {
		deliveries[i] = delivery{Notification: s.notification(h, id, c, now), via: s.channels.routeAt(l.step), open: len(due)}
		deliveries[i].Urgent = true
	}
	accepted := s.channels.sendAll(ctx, deliveries)
	if ctx.Err() != nil {
		return
	}

	var reached, byCommand []bus.Handle
	replaced := map[bus.Handle]string{}
	l.unreached = nil
	for i, h := range who {
		if accepted[i].isEmpty() {
			l.unreached = append(l.unreached, h)
			continue
		}
		if reached = append(reached, h); accepted[i].exec {
			byCommand = append(byCommand, h)
		}
		if old := l.notePage(h, id, accepted[i], due); old != "" {
			replaced[h] = old
		}
		l.phones[h].text = c.text
	}
	s.scheduleRetry(l, rules, len(reached) > 0 || isRetry) // a retry is for the rest of a step that has reached somebody
	if len(reached) > 0 {
		s.record(ctx, l, id, slices.MaxFunc(due, compareSeq).Seq, reached, byCommand, plan.skipped)
	}
	s.channels.deleteAll(ctx, replaced) // afterwards, so that a phone is never without a notification
}

func compareSeq(a, b *tracked) int { return cmp.Compare(a.Seq, b.Seq) }

func markPaged(due, shown []*tracked) {
	for _, t := range due {
		t.pagedFor = t.DueAt()
		t.isShown = false
	}
	for _, t := range shown {
		t.isShown = true
	}
}

// dropDeleted returns l's due alerts, without those whose message has been deleted. Before a repeated page it asks the cluster
// about the messages that the page would show, because the subscription misses deletions while disconnected.
func (s *scheduler) dropDeleted(ctx context.Context, l *lane) []*tracked {
	due := s.due(l, s.now())
	if len(due) == 0 || demandOf(due).hasNew {
		return due
	}
	var seqs []uint64
	for _, g := range composePage(s.opts.Room, due, nil).shown {
		seqs = append(seqs, g[0].Seq)
	}
	slices.Sort(seqs)
	for _, seq := range s.cluster.deleted(ctx, slices.Compact(seqs)) {
		s.remove(seq)
	}
	s.sync()
	return s.due(l, s.now())
}

// recipients returns the users to page at l's current escalation step. For a new alert it includes the users of earlier steps,
// who would otherwise be the last to learn of it. For access requests it returns the owners of the requested rooms, who alone
// can approve them.
func (s *scheduler) recipients(ctx context.Context, l *lane, due []*tracked, members roster, hasNew bool) (who []bus.Handle) {
	plan := members.scheduleAt(s.now())
	switch {
	case l.kind == kindRequest:
		for _, t := range due {
			owners := s.pageableOwners(ctx, t.Room, members)
			if len(owners) == 0 {
				owners = plan.peopleAt(1)
			}
			who = append(who, owners...)
		}
		return who
	case hasNew:
		return plan.peopleUpTo(l.step)
	}
	return plan.peopleAt(l.step)
}

func (s *scheduler) pageableOwners(ctx context.Context, room bus.RoomID, members roster) []bus.Handle {
	pageable := members.pageable(s.now())
	return filter(s.cluster.owners(ctx, room), func(h bus.Handle) bool { return slices.Contains(pageable, h) })
}

func (s *scheduler) notification(to bus.Handle, id string, c content, now time.Time) ntfy.Notification {
	n := ntfy.Notification{To: to, ID: id, Title: c.title, Text: c.text, Link: c.link}
	if s.channels.ntfy != nil && len(c.shown) > 0 {
		payload, sent := s.buttonPayload(c.shown, now)
		n.Button = s.channels.ntfy.SignButton(s.opts.Room, to, payload, sent.Add(buttonLifetime))
		n.Label = "Acknowledge"
	}
	return n
}

// notePage records that user who was paged with notification id. It returns the ID of the user's previous notification, which
// the new one supersedes.
func (l *lane) notePage(who bus.Handle, id string, via route, due []*tracked) (replaced string) {
	p := l.phoneOf(who)
	if !slices.ContainsFunc(p.alerts, func(t *tracked) bool { return !t.hasEnded }) {
		p.via.exec = false
	}
	p.add(due)
	p.via = route{ntfy: p.via.ntfy || via.ntfy, exec: p.via.exec || via.exec}
	p.text = ""
	if via.ntfy && p.id != id {
		replaced = p.id
		p.id = id
	}
	return replaced
}

func (l *lane) phoneOf(who bus.Handle) *phone {
	if l.phones[who] == nil {
		l.phones[who] = &phone{}
	}
	return l.phones[who]
}

// add adds alerts to the notification. It keeps earlier alerts that are still open, so that the user is told when they end.
func (p *phone) add(all []*tracked) {
	isAdded := make(map[*tracked]bool, len(all))
	for _, t := range all {
		isAdded[t] = true
	}
	p.alerts = append(filter(p.alerts, func(t *tracked) bool { return !t.hasEnded && !isAdded[t] }), all...)
}

// scheduleRetry schedules another attempt, with backoff, if a page did not reach all its recipients. If the page reached
// nobody, the retry also moves on to the next escalation step.
func (s *scheduler) scheduleRetry(l *lane, rules policy, hasReached bool) {
	if hasReached && len(l.unreached) == 0 {
		l.retryInterval = 0
		return
	}
	l.retryInterval = min(max(2*l.retryInterval, minRetryInterval), maxRetryInterval)
	l.retryAt = s.now().Add(l.retryInterval)
	if !hasReached {
		l.escalation = l.hurry(rules, l.retryAt)
	}
	if len(l.unreached) == 0 {
		s.WarnAlways("an alert is unacknowledged, and nobody can be paged")
		return
	}
	s.WarnAlways("%s could not be paged; trying again in %s", joinHandles(l.unreached, ", "), l.retryInterval)
}

// record logs that a page was sent, and publishes a record of it in the alert room for standby pagers.
func (s *scheduler) record(ctx context.Context, l *lane, id string, last uint64, reached, byCommand []bus.Handle, skipped []skip) {
	text := "paged " + joinHandles(reached, ", ")
	if doubtful := s.cluster.unconfirmed(filter(reached, func(h bus.Handle) bool { return !slices.Contains(byCommand, h) })); doubtful != nil {
		text += ". No confirmed phone: " + joinHandles(doubtful, ", ")
	}
	if len(skipped) > 0 {
		text += ". " + formatSkipped(skipped)
	}
	s.Infof("%s", text)
	header := nats.Header{
		alerts.PagedHeader: {joinHandles(reached, ",")}, sinceHeader: {l.since.UTC().Format(time.RFC3339Nano)}, idHeader: {id},
	}
	if len(byCommand) > 0 {
		header.Set(execHeader, joinHandles(byCommand, ","))
	}
	s.ownPages[id] = true
	s.cluster.publishAsync(ctx, client.OutgoingMessage{
		Topic: fmt.Sprintf("%s.%d.%d.%s", pageTopic, last, max(1, l.step), s.opts.Name), Data: []byte(text), Header: header,
	})
}

// applyRecord updates the escalation state from m, the room's record of a page sent by another pager process. It ignores this
// process's own records.
func (s *scheduler) applyRecord(m client.Message, topic []string) {
	id := m.Header.Get(idHeader)
	if s.ownPages[id] {
		delete(s.ownPages, id)
		return
	}
	last, _ := strconv.ParseUint(topic[1], 10, 64)
	e := escalation{since: m.Time, lastPage: m.Time}
	e.step, _ = strconv.Atoi(topic[2])
	if since, err := time.Parse(time.RFC3339, m.Header.Get(sinceHeader)); err == nil {
		e.since = since
	}
	isEarlierRelease := id == ""
	if isEarlierRelease { // it has one ID for a room, and its repeats do not slow down
		id = string(s.opts.Room)
		e.step = min(e.step, max(1, len(s.cluster.cachedRoster().scheduleAt(m.Time).steps)))
	}
	s.sync()
	for _, l := range []*lane{s.lanes[kindPage], s.lanes[kindRequest]} {
		due := filter(s.due(l, m.Time), func(t *tracked) bool { return t.Seq <= last })
		if len(due) == 0 || (!isEarlierRelease && !strings.HasPrefix(id, notificationPrefix(s.opts.Room, l.kind))) {
			continue
		}
		markPaged(due, due)
		l.escalation = e
		byCommand := strings.Split(m.Header.Get(execHeader), ",")
		for h := range strings.SplitSeq(m.Header.Get(alerts.PagedHeader), ",") {
			via := s.channels.routeAt(1)
			via.exec = via.exec || (s.channels.command.Command != "" && slices.Contains(byCommand, h))
			l.notePage(bus.Handle(h), id, via, due)
		}
	}
}
