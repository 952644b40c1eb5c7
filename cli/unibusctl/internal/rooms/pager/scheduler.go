package pager

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
	"unibus.internal/cli/unibusctl/internal/rooms/ntfy"
	"unibus.internal/cli/unibusctl/internal/term"
)

const (
	// A failed page is retried after minRetryInterval, and the delay doubles each time up to maxRetryInterval. Failed requests
	// also count against ntfy's rate limit.
	minRetryInterval, maxRetryInterval = 10 * time.Second, time.Minute
	// idleInterval is the longest time between two runs of the scheduler.
	idleInterval = time.Minute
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
	next     uint64          // all messages before this sequence number are applied
	open     []*trackedAlert // as of the last call of sync
	byKey    map[alertKey]*trackedAlert
	lanes    map[string]*lane
	ownPages map[string]bool // IDs of the pages whose records have not come back yet

	nextUpdateAt  time.Time // no silent update before this time
	hasUpdates    bool      // a silent update waits for that time
	quotaWarnedAt time.Time
}

func newScheduler(c *term.Console, o Options, pager bus.UserKey, cl cluster, ch *channels) *scheduler {
	s := &scheduler{
		Console: c, opts: o, cluster: cl, channels: ch, now: ch.now, state: alerts.State{Pager: pager},
		byKey: map[alertKey]*trackedAlert{}, lanes: map[string]*lane{}, ownPages: map[string]bool{},
	}
	for _, kind := range []string{kindPage, kindRequest, kindInfo} {
		s.lanes[kind] = &lane{kind: kind, phones: map[bus.Handle]*phoneNotification{}}
	}
	return s
}

// apply updates the scheduler with the next message from the alert room. from is the message's sender.
func (s *scheduler) apply(m client.Message, from bus.MemberInfo) {
	s.noteEvents(s.state.Apply(m, from))
	s.next = m.Next
	if r, ok := s.parseRecord(m); ok {
		s.applyRecord(m, r)
	}
}

func (s *scheduler) noteEvents(events []alerts.Event) {
	for _, e := range events {
		t := s.byKey[keyOf(e.Alert)]
		if t == nil {
			continue
		}
		t.Alert = e.Alert
		switch {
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
			t = &trackedAlert{}
			s.byKey[keyOf(a)] = t
		}
		t.Alert = a
		t.groupID = a.GroupID()
		t.hasEnded = false
		t.outcome = ""
		s.open = append(s.open, t)
	}
	maps.DeleteFunc(s.byKey, func(_ alertKey, t *trackedAlert) bool { return t.hasEnded })
}

func (s *scheduler) kindOf(t *trackedAlert) string {
	switch {
	case !t.Rings(s.opts.MinSeverity):
		return kindInfo
	case t.Room != "":
		return kindRequest
	}
	return kindPage
}

// due returns the firing alerts that belong to lane l, that is, those that are neither acknowledged nor snoozed.
func (s *scheduler) due(l *lane, now time.Time) []*trackedAlert {
	return filter(s.open, func(t *trackedAlert) bool { return t.isFiring(now) && s.kindOf(t) == l.kind })
}

func demandOf(due []*trackedAlert) (d dueSummary) {
	var worstPaged, worstNew alerts.Severity
	isAnyShown := false
	for _, t := range due {
		if t.isPaged() {
			d.hasPaged = true
			worstPaged = max(worstPaged, t.Level())
			isAnyShown = isAnyShown || t.shownInLastPage
		} else {
			d.hasNew = true
			worstNew = max(worstNew, t.Level())
		}
	}
	d.isUrgent = d.hasNew && worstNew > worstPaged
	if !isAnyShown { // every alert that the last page showed is acknowledged, so the rest is new to everybody
		d.hasNew = true
		d.isUrgent = true
	}
	return d
}

func (s *scheduler) policy(l *lane, plan schedule) timingPolicy {
	p := timingPolicy{steps: max(1, len(plan.steps)), wait: s.opts.Wait, isQuotaLow: s.channels.hasUsedQuota(savingShare)}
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
		due = filter(due, (*trackedAlert).isPaged)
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

	p := outgoingPage{
		id: newNotificationID(s.opts.Room, l.kind, now), due: due, content: composePage(s.opts.Room, due, plan.skipped),
		skipped: plan.skipped,
	}
	markPaged(due, slices.Concat(p.shown...))
	deliveries := make([]delivery, len(who))
	for i, h := range who {
		deliveries[i] = delivery{Notification: s.notification(h, p.id, p.content, now), via: s.channels.routeAt(l.step), unackedCount: len(due)}
		deliveries[i].Urgent = true
	}
	accepted := s.channels.sendAll(ctx, deliveries)
	if ctx.Err() != nil {
		return
	}

	result := l.recordDeliveries(p, who, accepted)
	hasReached := len(result.reached) > 0
	s.scheduleRetry(l, rules, hasReached || isRetry) // a retry is for the rest of a step that has reached somebody
	if hasReached {
		s.record(ctx, l, p, result)
	}
	s.channels.deleteAll(ctx, result.replaced) // afterwards, so that a phone is never without a notification
}

func compareSeq(a, b *trackedAlert) int { return cmp.Compare(a.Seq, b.Seq) }

func markPaged(due, shown []*trackedAlert) {
	for _, t := range due {
		t.pagedDueAt = t.DueAt()
		t.shownInLastPage = false
	}
	for _, t := range shown {
		t.shownInLastPage = true
	}
}

// dropDeleted returns l's due alerts, without those whose message has been deleted. Before a repeated page it asks the cluster
// about the messages that the page would show, because the subscription misses deletions while disconnected.
func (s *scheduler) dropDeleted(ctx context.Context, l *lane) []*trackedAlert {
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
func (s *scheduler) recipients(ctx context.Context, l *lane, due []*trackedAlert, members roster, hasNew bool) (who []bus.Handle) {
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

// scheduleRetry schedules another attempt, with backoff, if a page did not reach all its recipients. If the page reached
// nobody, the retry also moves on to the next escalation step.
func (s *scheduler) scheduleRetry(l *lane, rules timingPolicy, hasReached bool) {
	if hasReached && len(l.unreached) == 0 {
		l.retryInterval = 0
		return
	}
	l.retryInterval = min(max(2*l.retryInterval, minRetryInterval), maxRetryInterval)
	l.retryAt = s.now().Add(l.retryInterval)
	if !hasReached {
		l.escalation = l.afterFailedPage(rules, l.retryAt)
	}
	if len(l.unreached) == 0 {
		s.WarnAlways("an alert is unacknowledged, and nobody can be paged")
		return
	}
	s.WarnAlways("%s could not be paged; trying again in %s", joinHandles(l.unreached, ", "), l.retryInterval)
}
