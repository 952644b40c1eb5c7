package pager

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/bus/wire/lists"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
	"unibus.internal/cli/unibusctl/internal/rooms/ntfy"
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
	kindPage    = "page"    // alerts that page urgently
	kindRequest = "request" // pending access requests, which page the owners of their rooms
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
	dialog.Session
	opts     Options
	cluster  cluster
	channels *channels
	now      func() time.Time

	state            alerts.State
	next             uint64          // all messages before this sequence number are applied
	open             []*trackedAlert // as of the last call of syncOpenAlerts
	byKey            map[alertKey]*trackedAlert
	lanes            map[string]*lane
	pendingRecordIDs map[string]bool // IDs of the pages whose records have not come back yet

	nextUpdateAt  time.Time // no silent update before this time
	hasUpdates    bool      // a silent update is waiting for nextUpdateAt
	quotaWarnedAt time.Time
}

// newScheduler returns a scheduler with no alerts, and with one lane (paging state) for each kind of notification.
// pager is the key of the pager's own user.
func newScheduler(c dialog.Session, o Options, pager bus.UserKey, cl cluster, ch *channels) *scheduler {
	s := &scheduler{
		Session: c, opts: o, cluster: cl, channels: ch, now: ch.now, state: alerts.State{Pager: pager},
		byKey: map[alertKey]*trackedAlert{}, lanes: map[string]*lane{}, pendingRecordIDs: map[string]bool{},
	}
	for _, kind := range []string{kindPage, kindRequest, kindInfo} {
		s.lanes[kind] = &lane{kind: kind, phones: map[bus.Handle]*phoneNotification{}}
	}
	return s
}

// apply updates the scheduler with the next message from the alert room. from is the message's sender.
func (s *scheduler) apply(m client.Message, from bus.MemberInfo) {
	s.applyEvents(s.state.Apply(m, from))
	s.next = m.Next
	if r, ok := s.parseRecord(m); ok {
		s.applyRecord(m, r)
	}
}

// applyEvents updates the tracked alerts with changes from the alert state, and records how alerts have ended, for
// display in notifications.
func (s *scheduler) applyEvents(events []alerts.Event) {
	for _, event := range events {
		alert := s.byKey[keyOf(event.Alert)]
		if alert == nil {
			continue
		}

		alert.Alert = event.Alert
		switch {
		case event.Kind == alerts.Acked:
			s.nextUpdateAt = time.Time{} // send the update immediately, so that the others who were paged can stop responding
		case event.Kind == alerts.Closed && alert.AckedBy == "": // an acknowledged alert gets no outcome when it closes
			alert.outcome = "Closed"
		case event.Kind == alerts.Resolved && event.By != "":
			alert.outcome = "Resolved by " + event.By
		case event.Kind == alerts.Resolved:
			alert.outcome = "Resolved"
		}
	}
}

// remove drops the alerts that were reported by the deleted message with sequence number seq. It also flags them in the
// notifications on users' phones, so that the next call to runOnce removes their text there.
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

// syncOpenAlerts updates s.open and s.byKey to match the open alerts in s.state, and marks the other tracked alerts as
// ended.
func (s *scheduler) syncOpenAlerts() {
	// Mark all alerts as ended, and then clear the mark on those that are still open.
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

// kindOf returns the kind of notification that reports t: a silent one if t is below the paging threshold, and
// otherwise an access request or a page.
func (s *scheduler) kindOf(t *trackedAlert) string {
	switch {
	case !t.ShouldPage(s.opts.MinSeverity):
		return kindInfo
	case t.Room != "": // only access requests name a room
		return kindRequest
	}
	return kindPage
}

// dueAlerts returns the firing alerts that belong to lane l, that is, those that are neither acknowledged nor snoozed.
func (s *scheduler) dueAlerts(l *lane, now time.Time) []*trackedAlert {
	return lists.Filter(s.open, func(t *trackedAlert) bool { return t.isFiring(now) && s.kindOf(t) == l.kind })
}

// summarizeDue describes the unacknowledged alerts in due, for deciding when to send the next page.
func summarizeDue(due []*trackedAlert) (summary dueSummary) {
	var worstPaged, worstNew alerts.Severity
	isAnyShown := false
	for _, t := range due {
		if t.isPaged() {
			summary.hasAlreadyPaged = true
			worstPaged = max(worstPaged, t.Level())
			isAnyShown = isAnyShown || t.shownInLastPage
		} else {
			summary.hasNew = true
			worstNew = max(worstNew, t.Level())
		}
	}

	summary.isUrgent = summary.hasNew && worstNew > worstPaged

	// A page shows only some of its alerts. If none of those is still due, no notification shows the remaining ones, so
	// treat them as new and urgent.
	if !isAnyShown {
		summary.hasNew = true
		summary.isUrgent = true
	}
	return summary
}

// policyFor returns the timing of pages for lane l. Access requests don't escalate, so they have a single step.
func (s *scheduler) policyFor(l *lane, plan schedule) timingPolicy {
	p := timingPolicy{steps: max(1, len(plan.steps)), wait: s.opts.Wait, isQuotaLow: s.channels.hasUsedQuota(lowQuotaShare)}
	if l.kind == kindRequest {
		p.steps = 1
	}
	return p
}

// runOnce sends one round of the pages and updates that are due, and returns how long to wait before calling it again.
func (s *scheduler) runOnce(ctx context.Context) time.Duration {
	now := s.now()
	s.applyEvents(s.state.Expire(now))
	s.syncOpenAlerts()

	wait := idleInterval
	if at := s.state.NextChange(); !at.IsZero() {
		wait = min(wait, at.Sub(now))
	}

	// Alerts and access requests escalate separately. A lane holds the paging state for one of the two kinds.
	for _, l := range []*lane{s.lanes[kindPage], s.lanes[kindRequest]} {
		due := s.dueAlerts(l, now)
		if len(due) == 0 { // nothing to page for, so cancel any retry
			l.unreached = nil
			l.retryInterval = 0
			continue
		}

		// The next page is due at the next escalation step. If the last page didn't reach some users, their retry comes
		// first, provided that it is scheduled earlier and the step isn't due yet.
		pageAt, _ := l.next(summarizeDue(due), s.policyFor(l, s.cluster.cachedRoster().scheduleAt(now)), now)
		isRetry := len(l.unreached) > 0 && l.retryAt.Before(pageAt) && now.Before(pageAt)
		if isRetry {
			pageAt = l.retryAt
		}

		if !now.Before(pageAt) {
			s.sendPage(ctx, l, isRetry)
			return 0 // the caller runs the next round right away
		}
		wait = min(wait, pageAt.Sub(now))
	}

	// No page is due, so there is time for silent notifications.
	s.queueInfoNotifications(ctx, now)
	return max(0, min(wait, s.sendUpdates(ctx, now)))
}

// sendPage notifies people about the alerts that still need a response. l is the paging state for one kind of
// notification (alerts or access requests): the escalation step, and whom the last page failed to reach.
//
// A normal page advances the escalation, and goes to the people of the resulting step. With isRetry, the page goes only
// to those whom the last page failed to reach. sendPage does nothing if another pager process has taken over.
func (s *scheduler) sendPage(ctx context.Context, l *lane, isRetry bool) {
	if !s.cluster.isStillActive(ctx) {
		return
	}

	members := s.cluster.currentRoster(ctx)
	due := s.dueAlertsExceptDeleted(ctx, l)
	if isRetry { // newer alerts must go to everyone in the step, so leave them out of a retry
		due = lists.Filter(due, (*trackedAlert).isPaged)
	}
	if len(due) == 0 {
		return
	}

	// Choose the recipients: those missed last time and, unless this is a retry, those of the next step.
	now := s.now()
	summary := summarizeDue(due)
	onCall := members.scheduleAt(now)
	policy := s.policyFor(l, onCall)
	recipients := slices.Clone(l.unreached)
	if !isRetry {
		_, l.escalation = l.next(summary, policy, now) // updates l.step; the due time is of no interest any more
		recipients = append(recipients, s.recipients(ctx, l, due, members, summary.hasNew)...)
	}
	pageable := members.pageable(now)
	recipients = lists.Filter(sortHandles(recipients), func(h bus.Handle) bool { return slices.Contains(pageable, h) })

	// Compose the page, and send it to each recipient. It also names the people who are on call but can't be paged
	// (onCall.skipped).
	page := outgoingPage{
		id: newNotificationID(s.opts.Room, l.kind, now), due: due, content: composePage(s.opts.Room, due, onCall.skipped),
		skipped: onCall.skipped,
	}

	// The text has room for only some of the alerts. page.shown lists those, in groups.
	markPaged(due, slices.Concat(page.shown...))
	accepted := s.channels.sendAll(ctx, s.buildDeliveries(page, recipients, l.step, now))
	if ctx.Err() != nil {
		return
	}

	result := l.recordDeliveries(page, recipients, accepted)
	reachedSomeone := len(result.reached) > 0

	// Schedule a retry for anyone who was missed. The last argument says whether this step has reached anyone, since
	// otherwise it is skipped. Before a retry, the original page already has.
	s.scheduleRetry(l, policy, reachedSomeone || isRetry)

	// Record the page in the room, so that a standby pager can continue the escalation.
	if reachedSomeone {
		s.publishRecord(ctx, l, page, result)
	}

	// Delete the notifications that this page replaces. Do it last, so that a phone is never without a notification.
	s.channels.deleteAll(ctx, result.replaced)
}

// buildDeliveries returns an urgent notification of page for each recipient, over the channels of the escalation step.
func (s *scheduler) buildDeliveries(page outgoingPage, recipients []bus.Handle, step int, now time.Time) []delivery {
	deliveries := make([]delivery, len(recipients))
	for i, user := range recipients {
		deliveries[i] = delivery{
			Notification: s.buildNotification(user, page.id, page.content, now), via: s.channels.channelsForStep(step), unackedCount: len(page.due),
		}
		deliveries[i].Urgent = true
	}
	return deliveries
}

func compareSeq(a, b *trackedAlert) int { return cmp.Compare(a.Seq, b.Seq) }

// markPaged records that a page was sent for the due alerts, and that its text showed those in shown.
func markPaged(due, shown []*trackedAlert) {
	for _, t := range due {
		t.pagedDueAt = t.DueAt() // remember which due time this page covers
		t.shownInLastPage = false
	}
	for _, t := range shown {
		t.shownInLastPage = true
	}
}

// dueAlertsExceptDeleted returns l's due alerts, without those whose message has been deleted. Before a repeated page, it asks the
// cluster about the messages that the page would show, because the subscription misses deletions while disconnected.
func (s *scheduler) dueAlertsExceptDeleted(ctx context.Context, l *lane) []*trackedAlert {
	due := s.dueAlerts(l, s.now())
	if len(due) == 0 || summarizeDue(due).hasNew {
		return due
	}

	// A page shows the alerts in groups. Check the message of each group's first alert.
	var seqs []uint64
	for _, group := range composePage(s.opts.Room, due, nil).shown {
		seqs = append(seqs, group[0].Seq)
	}

	slices.Sort(seqs)
	for _, seq := range s.cluster.deleted(ctx, slices.Compact(seqs)) {
		s.remove(seq)
	}
	s.syncOpenAlerts()
	return s.dueAlerts(l, s.now())
}

// recipients returns the users to page about the due alerts, at lane l's current escalation step. If hasNew is set, one
// of the alerts is new, so the users of earlier steps are included, who would otherwise be the last to learn of it. For
// access requests it returns the owners of the requested rooms, who alone can approve them.
func (s *scheduler) recipients(ctx context.Context, l *lane, due []*trackedAlert, members roster, hasNew bool) (users []bus.Handle) {
	plan := members.scheduleAt(s.now())

	switch {
	case l.kind == kindRequest:
		for _, t := range due {
			owners := s.pageableOwners(ctx, t.Room, members)
			if len(owners) == 0 {
				owners = plan.peopleAt(1) // no owner can be paged, so fall back to the first step
			}
			users = append(users, owners...)
		}
		return users
	case hasNew:
		return plan.peopleUpTo(l.step)
	}
	return plan.peopleAt(l.step)
}

func (s *scheduler) pageableOwners(ctx context.Context, room bus.RoomID, members roster) []bus.Handle {
	pageable := members.pageable(s.now())
	return lists.Filter(s.cluster.owners(ctx, room), func(h bus.Handle) bool { return slices.Contains(pageable, h) })
}

// buildNotification returns the notification that shows c to one user. If c shows alerts and the ntfy push service is
// configured, it adds a signed button that acknowledges those alerts.
func (s *scheduler) buildNotification(to bus.Handle, id string, c content, now time.Time) ntfy.Notification {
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
func (s *scheduler) scheduleRetry(l *lane, policy timingPolicy, reachedSomeone bool) {
	if reachedSomeone && len(l.unreached) == 0 {
		l.retryInterval = 0
		return
	}

	l.retryInterval = min(max(2*l.retryInterval, minRetryInterval), maxRetryInterval)
	l.retryAt = s.now().Add(l.retryInterval)
	if !reachedSomeone {
		l.escalation = l.afterFailedPage(policy, l.retryAt)
	}

	if len(l.unreached) == 0 {
		s.WarnAlways("an alert is unacknowledged, and nobody can be paged")
		return
	}
	s.WarnAlways("%s could not be paged; trying again in %s", joinHandles(l.unreached, ", "), l.retryInterval)
}
