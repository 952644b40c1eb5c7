package pager

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
)

const (
	// updateInterval is the pause after each silent notification. ntfy allows a burst of 60 requests and then one per
	// 5 s, and pages must not be delayed by that rate limit.
	updateInterval = 5 * time.Second
	// updateRetryInterval is the pause after a silent notification has failed.
	updateRetryInterval = time.Minute

	// infoShare and savingShare are fractions of the daily ntfy quota that reserve the rest for pages. Once infoShare is used,
	// alerts below the paging threshold are not sent to ntfy. Once savingShare is used, no silent notifications are sent, and
	// pages repeat at the longest interval.
	infoShare, savingShare = 0.25, 0.5
)

// addInfo queues silent notifications about new alerts below the paging threshold, for the users of the first escalation step.
// Notices of automatically granted access go to the owners of the affected room instead.
func (s *scheduler) addInfo(ctx context.Context, now time.Time) {
	l := s.lanes[kindInfo]
	members := s.cluster.cachedRoster()
	fresh := filter(s.open, func(t *trackedAlert) bool {
		isNews := t.AutoGranted || t.isFiring(now)
		return isNews && t.pagedDueAt.IsZero() && s.kindOf(t) == kindInfo
	})
	if len(fresh) == 0 {
		return
	}
	onCall := members.scheduleAt(now).peopleAt(1)
	byPerson := map[bus.Handle][]*trackedAlert{}
	for _, t := range fresh {
		who := onCall
		t.pagedDueAt = now
		if t.AutoGranted {
			who = s.pageableOwners(ctx, t.Room, members)
		}
		for _, h := range who {
			byPerson[h] = append(byPerson[h], t)
		}
	}
	for h, all := range byPerson {
		p := l.phoneOf(h)
		p.add(all)
		p.id = notificationPrefix(s.opts.Room, kindInfo)
		p.via = s.channels.routeAt(1)
	}
}

// pendingUpdate is a silent notification that is to replace an outdated one.
type pendingUpdate struct {
	to    bus.Handle
	lane  *lane
	phone *phoneNotification
	content
	hasDeleted bool // the outdated one shows a deleted message
}

// outdated returns the notifications whose content is out of date and that need a silent update. It skips a page while any of
// its alerts is unacknowledged, because an offline phone receives only the last version of a notification and would never
// ring.
func (s *scheduler) outdated(now time.Time) (all []pendingUpdate) {
	for _, l := range s.lanes {
		for h, p := range l.phones {
			kept := p.undeletedAlerts()
			due := filter(kept, func(t *trackedAlert) bool { return l.kind != kindInfo && t.isFiring(now) })
			u := pendingUpdate{to: h, lane: l, phone: p, hasDeleted: len(kept) < len(p.alerts)}
			switch {
			case len(p.alerts) == 0, len(due) > 0 && !u.hasDeleted:
				continue
			case len(due) > 0:
				u.content = composePage(s.opts.Room, due, nil)
			default:
				u.content = composeUpdate(s.opts.Room, kept)
			}
			if u.text != p.text {
				all = append(all, u)
				continue
			}
			p.alerts = kept
			if !slices.ContainsFunc(kept, (*trackedAlert).isOpen) {
				p.alerts = nil // the person knows how all of them have ended
			}
		}
	}
	return all
}

// update silently replaces outdated notifications, and returns the time until it must run again.
func (s *scheduler) update(ctx context.Context, now time.Time) time.Duration {
	all := s.outdated(now)
	s.hasUpdates = len(all) > 0
	if !s.hasUpdates {
		return idleInterval
	}
	if left := s.nextUpdateAt.Sub(now); left > 0 {
		return left
	}
	if !s.cluster.isStillActive(ctx) {
		return 0
	}
	pageable := s.cluster.currentRoster(ctx).pageable(now)
	all = slices.DeleteFunc(all, func(u pendingUpdate) bool {
		if slices.Contains(pageable, u.to) {
			return false
		}
		delete(u.lane.phones, u.to) // who has lost access learns nothing more
		return true
	})
	deliveries := make([]delivery, len(all))
	open := len(s.due(s.lanes[kindPage], now)) + len(s.due(s.lanes[kindRequest], now))
	s.nextUpdateAt = now
	for i, u := range all {
		d := delivery{Notification: s.notification(u.to, u.phone.id, u.content, now), via: u.phone.via, unackedCount: open}
		if d.via.ntfy && !u.hasDeleted { // a deleted text must leave the phone, even beyond the quota
			d.via.ntfy = s.isWithinQuota(u.lane.kind, now)
		}
		if !d.via.isEmpty() {
			s.nextUpdateAt = s.nextUpdateAt.Add(updateInterval)
		}
		deliveries[i] = d
	}
	for i, accepted := range s.channels.sendAll(ctx, deliveries) {
		if accepted.isEmpty() && !deliveries[i].via.isEmpty() {
			s.nextUpdateAt = now.Add(updateRetryInterval)
			continue
		}
		p := all[i].phone
		p.text = all[i].text
		p.alerts = p.undeletedAlerts()
	}
	return 0
}

// isWithinQuota reports whether enough of the daily ntfy quota is left to send a silent notification of this kind.
func (s *scheduler) isWithinQuota(kind string, now time.Time) bool {
	share := savingShare
	if kind == kindInfo {
		share = infoShare
	}
	if !s.channels.hasUsedQuota(share) {
		return true
	}
	if now.Sub(s.quotaWarnedAt) >= time.Hour {
		s.quotaWarnedAt = now
		s.WarnAlways("silent notifications are being skipped, so that enough of the daily ntfy quota (%d messages) is left for urgent "+
			"pages; if your ntfy server has no limit, use --quota 0", s.opts.Quota)
	}
	return false
}
