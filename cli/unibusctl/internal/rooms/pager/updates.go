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

	// infoShare and lowQuotaShare are fractions of the daily ntfy quota that reserve the rest for pages. Once infoShare is used,
	// alerts below the paging threshold are not sent to ntfy. Once lowQuotaShare is used, no silent notifications are sent, and
	// pages repeat at the longest interval.
	infoShare, lowQuotaShare = 0.25, 0.5
)

// queueInfoNotifications queues silent notifications about new alerts that aren't severe enough to page anyone, for the
// users of the first escalation step. Notices of automatically granted access go to the owners of the affected room
// instead. sendUpdates later sends them.
func (s *scheduler) queueInfoNotifications(ctx context.Context, now time.Time) {
	l := s.lanes[kindInfo] // a lane holds the users' notifications of one kind
	members := s.cluster.cachedRoster()
	unannounced := filter(s.open, func(t *trackedAlert) bool {
		isReportable := t.AutoGranted || t.isFiring(now)
		return isReportable && t.pagedDueAt.IsZero() && s.kindOf(t) == kindInfo
	})
	if len(unannounced) == 0 {
		return
	}

	onCall := members.scheduleAt(now).peopleAt(1) // escalation steps count from 1
	byPerson := map[bus.Handle][]*trackedAlert{}
	for _, t := range unannounced {
		recipients := onCall
		t.pagedDueAt = now // marks the alert as announced
		if t.AutoGranted {
			recipients = s.pageableOwners(ctx, t.Room, members)
		}
		for _, user := range recipients {
			byPerson[user] = append(byPerson[user], t)
		}
	}

	// Add the alerts to each user's notification, which goes through the channels of the first step.
	for user, userAlerts := range byPerson {
		phone := l.phoneOf(user)
		phone.add(userAlerts)
		phone.id = notificationPrefix(s.opts.Room, kindInfo)
		phone.via = s.channels.routeAt(1)
	}
}

// pendingUpdate is a silent notification that is to replace an outdated one.
type pendingUpdate struct {
	to    bus.Handle
	lane  *lane
	phone *phoneNotification
	content
	hasDeleted bool // the outdated notification shows a deleted message
}

// findOutdated returns a silent update for each notification on a user's phone whose content is out of date. For the
// other notifications, it forgets the alerts that need no further update.
func (s *scheduler) findOutdated(now time.Time) (updates []pendingUpdate) {
	for _, l := range s.lanes {
		for user, phone := range l.phones {
			// kept are the notification's alerts whose messages haven't been deleted. due are those that still page the
			// user.
			kept := phone.undeletedAlerts()
			due := filter(kept, func(t *trackedAlert) bool { return l.kind != kindInfo && t.isFiring(now) })
			update := pendingUpdate{to: user, lane: l, phone: phone, hasDeleted: len(kept) < len(phone.alerts)}

			switch {
			case len(phone.alerts) == 0, len(due) > 0 && !update.hasDeleted:
				// Leave a page alone while any of its alerts is unacknowledged, unless it shows deleted text. An
				// offline phone receives only the last version of a notification, so a silent update would keep it from
				// ringing.
				continue
			case len(due) > 0: // repeat the page without the deleted text
				update.content = composePage(s.opts.Room, due, nil)
			default:
				update.content = composeUpdate(s.opts.Room, kept)
			}

			if update.text != phone.text {
				updates = append(updates, update)
				continue
			}

			// The notification is current.
			phone.alerts = kept
			if !slices.ContainsFunc(kept, (*trackedAlert).isOpen) {
				phone.alerts = nil // the user has been told how all of them ended
			}
		}
	}
	return updates
}

// sendUpdates silently replaces outdated notifications, and returns the time until it must run again. It paces the
// updates, to leave ntfy's rate limit for pages.
func (s *scheduler) sendUpdates(ctx context.Context, now time.Time) time.Duration {
	updates := s.findOutdated(now)
	s.hasUpdates = len(updates) > 0
	if !s.hasUpdates {
		return idleInterval
	}
	if left := s.nextUpdateAt.Sub(now); left > 0 {
		return left
	}
	if !s.cluster.isStillActive(ctx) { // another pager has taken over
		return 0
	}

	// Users who have lost access must learn nothing more, so forget their notifications.
	pageable := s.cluster.currentRoster(ctx).pageable(now)
	updates = slices.DeleteFunc(updates, func(u pendingUpdate) bool {
		if slices.Contains(pageable, u.to) {
			return false
		}
		delete(u.lane.phones, u.to)
		return true
	})

	// Each update that is sent delays the next round by updateInterval.
	deliveries := make([]delivery, len(updates))
	unackedCount := len(s.dueAlerts(s.lanes[kindPage], now)) + len(s.dueAlerts(s.lanes[kindRequest], now))
	s.nextUpdateAt = now
	for i, u := range updates {
		d := delivery{Notification: s.buildNotification(u.to, u.phone.id, u.content, now), via: u.phone.via, unackedCount: unackedCount}
		if d.via.ntfy && !u.hasDeleted { // deleted text must leave the phone, even beyond the quota
			d.via.ntfy = s.isWithinQuota(u.lane.kind, now)
		}
		if !d.via.isEmpty() {
			s.nextUpdateAt = s.nextUpdateAt.Add(updateInterval)
		}
		deliveries[i] = d
	}

	for i, accepted := range s.channels.sendAll(ctx, deliveries) { // accepted has the channels that took the notification
		if accepted.isEmpty() && !deliveries[i].via.isEmpty() {
			s.nextUpdateAt = now.Add(updateRetryInterval) // sending failed, so try again later
			continue
		}
		phone := updates[i].phone
		phone.text = updates[i].text
		phone.alerts = phone.undeletedAlerts()
	}
	return 0
}

// isWithinQuota reports whether enough of the daily ntfy quota is left to send a silent notification of this kind. If
// not, it warns, at most once an hour.
func (s *scheduler) isWithinQuota(kind string, now time.Time) bool {
	share := lowQuotaShare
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
