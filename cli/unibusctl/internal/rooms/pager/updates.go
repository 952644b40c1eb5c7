package pager

import (
	"context"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/lists"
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

// queueInfoNotifications announces new alerts that aren't severe enough to page anyone. They go silently to the people
// of the first escalation step. A notice that access to a room was granted automatically goes to that room's owners
// instead.
//
// Nothing is sent here. The alerts are only added to our record of what each user's phone should show, and sendUpdates
// sends the changes later.
func (s *scheduler) queueInfoNotifications(ctx context.Context, now time.Time) {
	infoState := s.lanes[kindInfo] // the users' informational notifications
	members := s.cluster.cachedRoster()

	// These alerts never page, so their pagedDueAt serves as a flag: zero means not announced yet.
	unannounced := lists.Filter(s.open, func(t *trackedAlert) bool {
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
		t.pagedDueAt = now // announced
		if t.AutoGranted {
			recipients = s.pageableOwners(ctx, t.Room, members)
		}
		for _, user := range recipients {
			byPerson[user] = append(byPerson[user], t)
		}
	}

	// Each user has one informational notification. It has a fixed ID, so each version replaces the last. It goes
	// through the channels (push, shell command) of the first step.
	for user, userAlerts := range byPerson {
		phone := infoState.notificationOf(user)
		phone.add(userAlerts)
		phone.id = notificationPrefix(s.opts.Room, kindInfo)
		phone.via = s.channels.channelsForStep(1)
	}
}

// pendingUpdate is a silent notification that is to replace an outdated one.
type pendingUpdate struct {
	to    bus.Handle
	lane  *lane
	phone *phoneNotification
	content
	showsDeletedText bool // the outdated notification shows a deleted message
}

// collectUpdates keeps the notifications on users' phones up to date. For example, once an alert is acknowledged, its
// page should say so. It composes the text that each notification should have now, and returns a silent update wherever
// that differs from the text last sent.
//
// As a side effect, a notification that is already up to date stops tracking the alerts that can't change it again.
func (s *scheduler) collectUpdates(now time.Time) (updates []pendingUpdate) {
	for _, l := range s.lanes { // one for each kind of notification
		for user, phone := range l.phones {
			// An alert counts as deleted if its room message was. Informational alerts never page.
			undeleted := phone.undeletedAlerts()
			stillPaging := lists.Filter(undeleted, func(t *trackedAlert) bool { return l.kind != kindInfo && t.isFiring(now) })
			update := pendingUpdate{to: user, lane: l, phone: phone, showsDeletedText: len(undeleted) < len(phone.alerts)}

			switch {
			case len(phone.alerts) == 0, len(stillPaging) > 0 && !update.showsDeletedText:
				// There is either nothing to show, or a page that still needs a response. Leave such a page alone,
				// unless it shows deleted text. An offline phone gets only the last version of a notification, so a
				// silent update would keep it from ringing.
				continue
			case len(stillPaging) > 0: // repeat the page without the deleted text
				update.content = composePage(s.opts.Room, stillPaging, nil)
			default: // nothing pages any more, so describe the alerts' current state
				update.content = composeUpdate(s.opts.Room, undeleted)
			}

			if update.text != phone.text { // update.text is part of update.content
				updates = append(updates, update)
				continue
			}

			// The notification is up to date.
			phone.alerts = undeleted
			if !slices.ContainsFunc(undeleted, (*trackedAlert).isOpen) {
				phone.alerts = nil // the user has been told how all of them ended
			}
		}
	}
	return updates
}

// sendUpdates silently replaces the outdated notifications on users' phones, as after an acknowledgement. It returns
// how long the caller may sleep, where 0 means to run again at once.
//
// Updates share the push service's (ntfy's) rate limit with pages, so they are paced: no round starts before
// s.nextUpdateAt. That is updateInterval later for each update sent, or updateRetryInterval later after a failure.
func (s *scheduler) sendUpdates(ctx context.Context, now time.Time) time.Duration {
	updates := s.collectUpdates(now)
	s.hasUpdates = len(updates) > 0
	if !s.hasUpdates {
		return idleInterval
	}
	if left := s.nextUpdateAt.Sub(now); left > 0 {
		return left
	}
	if !s.cluster.isStillActive(ctx) {
		return 0 // another pager has taken over, so leave the updates to it
	}

	// Users who have lost access must learn nothing more. Drop their updates, and also our record of their
	// notifications.
	pageable := s.cluster.currentRoster(ctx).pageable(now)
	updates = slices.DeleteFunc(updates, func(u pendingUpdate) bool {
		if slices.Contains(pageable, u.to) {
			return false
		}
		delete(u.lane.phones, u.to)
		return true
	})

	// Prepare the deliveries.
	deliveries := make([]delivery, len(updates))
	unackedCount := len(s.dueAlerts(s.lanes[kindPage], now)) + len(s.dueAlerts(s.lanes[kindRequest], now)) // tells the shell command how many alerts need a response
	s.nextUpdateAt = now
	for i, u := range updates {
		d := delivery{Notification: s.buildNotification(u.to, u.phone.id, u.content, now), via: u.phone.via, unackedCount: unackedCount}

		// Skip the push if the daily quota doesn't allow it. But deleted text must leave the phone, even beyond the
		// quota.
		if d.via.ntfy && !u.showsDeletedText {
			d.via.ntfy = s.isWithinQuota(u.lane.kind, now)
		}
		if !d.via.isEmpty() {
			s.nextUpdateAt = s.nextUpdateAt.Add(updateInterval)
		}
		deliveries[i] = d
	}

	// Send them, and record what each phone shows now. accepted has the channels that took the notification.
	for i, accepted := range s.channels.sendAll(ctx, deliveries) {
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
