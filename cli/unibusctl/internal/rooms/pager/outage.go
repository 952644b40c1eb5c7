package pager

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/rooms/ntfy"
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
	since    time.Time
	told     []bus.Handle // since the last repeat, by any worker
	retryAt  time.Time
	repeatAt time.Time
	interval time.Duration
	phones   map[bus.Handle]*phoneNotification // the notices that this process has sent
}

// reportOutage pages the people last known to be on call once the cluster has been unreachable for outageTimeout. The notice
// contains no alert text and no button, because the recipients' access cannot be checked. Nobody can acknowledge it, so it
// does not escalate.
func (p *pager) reportOutage(ctx context.Context, o *outage, cause error) {
	now := time.Now()
	if o.since.IsZero() {
		*o = outage{since: now, phones: map[bus.Handle]*phoneNotification{}}
	}
	timeout := outageTimeout
	if !p.status.isActive() {
		timeout += standbyDelay
	}
	if now.Sub(o.since) < timeout || now.Before(o.retryAt) {
		return
	}
	p.status.set(checkCluster, fmt.Errorf("the pager has lost the cluster: %w", cause))
	if !now.Before(o.repeatAt) {
		o.interval = min(max(2*o.interval, firstOutageRepeat), maxRepeatInterval)
		o.told = nil
		o.repeatAt = now.Add(o.interval)
	}
	// A shift can end during the outage, and then others are on call.
	who := filter(p.cachedRoster().scheduleAt(p.now()).peopleAt(1), func(h bus.Handle) bool { return !slices.Contains(o.told, h) })
	if len(who) == 0 {
		return
	}
	verb := "has not reached the cluster"
	if code := bus.CodeOf(cause); code == bus.Unauthenticated || code == bus.Forbidden || code == bus.NotFound {
		verb = "has been refused by the cluster"
	}
	id := newNotificationID(p.opts.Room, kindOutage, p.now())
	told, sent := p.sendNotice(ctx, who, kindOutage, ntfy.Notification{
		ID: id, Title: string(p.opts.Room) + ": the pager has lost the cluster",
		Text: fmt.Sprintf("%s %s since %s. New alerts may page nobody. Check your monitoring, and run: unibusctl cluster status",
			p.describeSelf(), verb, p.now().Add(-now.Sub(o.since)).UTC().Format("15:04 UTC")),
	})
	o.told = append(o.told, told...)
	o.retryAt = time.Now().Add(minRetryInterval)
	replaced := map[bus.Handle]string{}
	for h, via := range sent {
		if old := o.phones[h]; old != nil && old.via.ntfy && via.ntfy {
			replaced[h] = old.id
		}
		o.phones[h] = &phoneNotification{id: id, via: via}
	}
	p.channels.deleteAll(ctx, replaced)
}

// reportRecovery ends outage o, and replaces the notifications sent about it with silent ones that announce the recovery.
func (p *pager) reportRecovery(ctx context.Context, o *outage) {
	p.status.set(checkCluster, nil)
	var deliveries []delivery
	for _, h := range p.cachedRoster().pageable(p.now()) {
		if told := o.phones[h]; told != nil {
			deliveries = append(deliveries, delivery{via: told.via, Notification: ntfy.Notification{
				To: h, ID: told.id, Title: string(p.opts.Room) + ": the pager has the cluster again",
				Text: fmt.Sprintf("%s reaches the cluster again, after %s.", p.describeSelf(),
					bus.BriefDuration(time.Since(o.since).Round(time.Second))),
			}})
		}
	}
	*o = outage{}
	p.channels.sendAll(ctx, deliveries)
}

// sendLastNotice tells the people on call that the pager is stopping because of cause. It then clears the saved list of
// people, so that a service that is restarted repeatedly notifies them only once.
func (p *pager) sendLastNotice(ctx context.Context, cause error) {
	why, isFinal := map[bus.Code]string{
		bus.Unauthenticated: "the cluster refuses its key",
		bus.Forbidden:       "it has lost access to the room",
		bus.NotFound:        "it has lost access to the room",
	}[bus.CodeOf(cause)]
	who := p.cachedRoster().scheduleAt(p.now()).peopleAt(1)
	if !isFinal || len(who) == 0 {
		return
	}
	if !p.hasHeldLease.Load() && !sleep(ctx, requestTimeout) { // a standby waits, so that the active worker sends the notice first
		return
	}
	told, _ := p.sendNotice(ctx, who, kindStopped, ntfy.Notification{
		ID: newNotificationID(p.opts.Room, kindStopped, p.now()), Title: string(p.opts.Room) + ": the pager has stopped",
		Text: fmt.Sprintf("%s has stopped, because %s. Alerts page nobody until an admin starts another one.", p.describeSelf(), why),
	})
	if len(told) > 0 {
		p.mu.Lock()
		p.persistent.Roster = roster{}
		p.mu.Unlock()
		p.saveState()
	}
}

// sendNotice sends the urgent notification n to the users in who. A standby pager skips users to whom another pager process
// has just sent a notice of the same kind; if ntfy cannot report that, it skips nobody. told includes the skipped users.
func (p *pager) sendNotice(
	ctx context.Context, who []bus.Handle, kind string, n ntfy.Notification,
) (told []bus.Handle, sent map[bus.Handle]route) {
	checkCtx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	var deliveries []delivery
	for _, h := range who {
		if p.opts.Ntfy != nil && !p.status.isActive() {
			if has, _ := p.opts.Ntfy.HasRecentUrgent(checkCtx, h, notificationPrefix(p.opts.Room, kind), duplicateWindow); has {
				told = append(told, h)
				continue
			}
		}
		n.To = h
		n.Urgent = true
		deliveries = append(deliveries, delivery{Notification: n, via: p.channels.routeAt(1)})
	}
	sent = map[bus.Handle]route{}
	for i, via := range p.channels.sendAll(ctx, deliveries) {
		if h := deliveries[i].To; !via.isEmpty() {
			told = append(told, h)
			sent[h] = via
			p.Infof("notified user %s: %s", h, n.Text)
		}
	}
	return told, sent
}

func (p *pager) describeSelf() string {
	machine, _, _ := strings.Cut(p.opts.WorkerID, "/")
	return fmt.Sprintf("The pager of room %s on %s", p.opts.Room, machine)
}
