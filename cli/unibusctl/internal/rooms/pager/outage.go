package pager

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/lists"
	"unibus.internal/cli/unibusctl/internal/rooms/ntfy"
	"unibus.internal/internal/tick"
)

const (
	// outageTimeout is how long the cluster must be unreachable before the people on call are notified. Recovery from the loss
	// of a single node takes less time.
	outageTimeout = 25 * time.Second
	// standbyDelay is the extra time that a standby pager waits before reporting an outage, so that the active pager reports
	// it first.
	standbyDelay = 8 * time.Second
	// duplicateWindow is the period after another pager process has sent a notice in which a standby does not send the same
	// one.
	duplicateWindow = 2 * time.Minute
	// firstOutageRepeat is the time after which the notice is repeated. Later repeats take twice as long each time.
	firstOutageRepeat = 30 * time.Minute
)

// outage tracks a period in which every probe of the cluster has failed. Its times come from the local clock. The zero value
// means no outage.
type outage struct {
	since          time.Time
	notified       []bus.Handle // users notified since the last repeat, by any pager process
	nextAttemptAt  time.Time
	pageAllAgainAt time.Time
	interval       time.Duration                     // current time between repeats
	sentNotices    map[bus.Handle]*phoneNotification // the notices that this process has sent
}

// reportOutage tells the people on call that the pager can't reach the cluster, so alerts may be going unnoticed. It is
// called after each failed probe, and o holds its state between calls. The first notice goes out after outageTimeout,
// and is repeated at growing intervals. Between repeats, it only retries the people who haven't got the notice.
//
// The notice contains no alert text and no button, because the recipients' access cannot be checked. Nobody can
// acknowledge it, so it does not escalate.
func (p *pager) reportOutage(ctx context.Context, o *outage, cause error) {
	// o's timers use the local clock. p.now() is the estimated time of the cluster, for on-call shifts and for display.
	localNow := time.Now()
	if o.since.IsZero() {
		*o = outage{since: localNow, sentNotices: map[bus.Handle]*phoneNotification{}} // this is the first failed probe
	}

	timeout := outageTimeout
	if !p.status.isActive() {
		timeout += standbyDelay // this process is a standby, so let the active pager report first
	}
	if localNow.Sub(o.since) < timeout || localNow.Before(o.nextAttemptAt) {
		return
	}

	p.status.set(checkCluster, fmt.Errorf("the pager has lost the cluster: %w", cause))

	// When a repeat is due, forget who has been notified, so that everyone is paged again.
	if !localNow.Before(o.pageAllAgainAt) {
		o.interval = min(max(2*o.interval, firstOutageRepeat), maxRepeatInterval)
		o.notified = nil
		o.pageAllAgainAt = localNow.Add(o.interval)
	}

	// Page those on the first escalation step who haven't been notified yet. Look up who is on call each time, because
	// a shift can end during the outage.
	firstStep := p.cachedRoster().scheduleAt(p.now()).peopleAt(1)
	recipients := lists.Filter(firstStep, func(h bus.Handle) bool { return !slices.Contains(o.notified, h) })
	if len(recipients) == 0 {
		return
	}

	problem := "has not reached the cluster"
	if code := bus.CodeOf(cause); code == bus.Unauthenticated || code == bus.Forbidden || code == bus.NotFound {
		problem = "has been refused by the cluster"
	}
	id := newNotificationID(p.opts.Room, kindOutage, p.now())

	// haveNotice includes the users whom another pager process has already notified. sentByUs has only those that this
	// call reached, with the channels used.
	haveNotice, sentByUs := p.sendNotice(ctx, recipients, kindOutage, ntfy.Notification{
		ID: id, Title: string(p.opts.Room) + ": the pager has lost the cluster",
		Text: fmt.Sprintf("%s %s since %s. New alerts may page nobody. Check your monitoring, and run: unibusctl cluster status",
			p.describeSelf(), problem, p.now().Add(-localNow.Sub(o.since)).UTC().Format("15:04 UTC")), // the outage's start, in cluster time
	})
	o.notified = append(o.notified, haveNotice...)
	o.nextAttemptAt = time.Now().Add(minRetryInterval)

	// Delete the push notification that each of those users got last time, so that the notices don't pile up.
	p.channels.deleteAll(ctx, o.recordNotices(id, sentByUs))
}

// recordNotices remembers that the notice id has reached the users in sent, over those channels. It returns the ID of each
// user's earlier push notification (ntfy) that the notice replaces.
func (o *outage) recordNotices(id string, sent map[bus.Handle]route) map[bus.Handle]string {
	replaced := map[bus.Handle]string{}
	for user, via := range sent {
		if old := o.sentNotices[user]; old != nil && old.via.ntfy && via.ntfy {
			replaced[user] = old.id
		}
		o.sentNotices[user] = &phoneNotification{id: id, via: via}
	}
	return replaced
}

// reportRecovery ends outage o, and replaces the notifications sent about it with silent ones that announce the recovery.
func (p *pager) reportRecovery(ctx context.Context, o *outage) {
	p.status.set(checkCluster, nil)

	var deliveries []delivery
	for _, user := range p.cachedRoster().pageable(p.now()) {
		if notice := o.sentNotices[user]; notice != nil {
			deliveries = append(deliveries, delivery{
				via: notice.via,
				To:  user, ID: notice.id, Title: string(p.opts.Room) + ": the pager has the cluster again",
				Text: fmt.Sprintf("%s reaches the cluster again, after %s.", p.describeSelf(),
					bus.BriefDuration(time.Since(o.since).Round(time.Second))),
			})
		}
	}

	*o = outage{}
	p.channels.sendAll(ctx, deliveries)
}

// sendLastNotice tells the people on call that the pager is stopping, if cause shows that it has lost its access. It
// then clears the saved list of people, so that a service that is restarted repeatedly notifies them only once.
func (p *pager) sendLastNotice(ctx context.Context, cause error) {
	reason, hasLostAccess := map[bus.Code]string{
		bus.Unauthenticated: "the cluster refuses its key",
		bus.Forbidden:       "it has lost access to the room",
		bus.NotFound:        "it has lost access to the room",
	}[bus.CodeOf(cause)]
	onCall := p.cachedRoster().scheduleAt(p.now()).peopleAt(1) // the first escalation step
	if !hasLostAccess || len(onCall) == 0 {
		return
	}

	// A standby waits, so that the active process sends the notice first.
	if !p.hasHeldLease.Load() && tick.Pause(ctx, requestTimeout) != nil {
		return
	}

	notified, _ := p.sendNotice(ctx, onCall, kindStopped, ntfy.Notification{
		ID: newNotificationID(p.opts.Room, kindStopped, p.now()), Title: string(p.opts.Room) + ": the pager has stopped",
		Text: fmt.Sprintf("%s has stopped, because %s. Alerts page nobody until an admin starts another one.", p.describeSelf(), reason),
	})
	if len(notified) > 0 {
		p.mu.Lock()
		p.persistent.Roster = roster{}
		p.mu.Unlock()
		p.saveState()
	}
}

// sendNotice sends n to recipients as an urgent notification about the pager itself. notified lists the users who now
// have the notice, from this call or from another pager process. sent holds the channels through which this call
// reached each user.
func (p *pager) sendNotice(
	ctx context.Context, recipients []bus.Handle, kind string, n ntfy.Notification,
) (notified []bus.Handle, sent map[bus.Handle]route) {
	checkCtx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	var deliveries []delivery
	for _, user := range recipients {
		// A standby skips users to whom another pager process has just sent this kind of notice. If ntfy can't tell, it
		// sends the notice anyway.
		if p.opts.Ntfy != nil && !p.status.isActive() {
			if alreadySent, _ := p.opts.Ntfy.HasRecentUrgent(checkCtx, user, notificationPrefix(p.opts.Room, kind), duplicateWindow); alreadySent {
				notified = append(notified, user)
				continue
			}
		}
		n.To = user
		n.Urgent = true
		deliveries = append(deliveries, delivery{Notification: n, via: p.channels.channelsForStep(1)}) // the channels of the first escalation step
	}

	sent = map[bus.Handle]route{}
	for i, via := range p.channels.sendAll(ctx, deliveries) {
		if user := deliveries[i].To; !via.isEmpty() {
			notified = append(notified, user)
			sent[user] = via
			p.Infof("notified user %s: %s", user, n.Text)
		}
	}
	return notified, sent
}

func (p *pager) describeSelf() string {
	host, _, _ := strings.Cut(p.opts.WorkerID, "/")
	return fmt.Sprintf("The pager of room %s on %s", p.opts.Room, host)
}
