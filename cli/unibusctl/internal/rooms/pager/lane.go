package pager

import (
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/lists"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
)

// alertKey identifies one occurrence of an alert. An alert that fires again has the same ID but a new sequence number.
type alertKey struct {
	id  string
	seq uint64
}

func keyOf(a alerts.Alert) alertKey { return alertKey{a.ID(), a.Seq} }

// trackedAlert is an alert together with the pager's record of paging for it. Notifications may still refer to it after
// the alert has ended.
type trackedAlert struct {
	alerts.Alert
	groupID         string
	pagedDueAt      time.Time // the alert's DueAt when it was last paged for
	shownInLastPage bool
	hasEnded        bool
	outcome         string // how the alert ended, such as "Resolved"; empty if that isn't worth showing
	isDeleted       bool
}

// isPaged reports whether a page was sent for t since it last became due.
func (t *trackedAlert) isPaged() bool { return !t.pagedDueAt.IsZero() && t.pagedDueAt.Equal(t.DueAt()) }

func (t *trackedAlert) isOpen() bool { return !t.hasEnded }

func (t *trackedAlert) isFiring(now time.Time) bool {
	return !t.hasEnded && t.Status(now) == alerts.Firing
}

// lane holds the paging state for one kind of notification, such as pages or access requests. All alerts in a lane share one
// notification and one escalation, because a hundred notifications would bury the important one. Access requests have their
// own lane, so that a request waiting for an owner does not escalate alerts.
type lane struct {
	kind string
	escalation
	phones map[bus.Handle]*phoneNotification

	unreached     []bus.Handle // users whom the last page failed to reach
	retryAt       time.Time
	retryInterval time.Duration
}

// phoneNotification describes the notification that is currently shown on one user's phone.
type phoneNotification struct {
	id     string // ID at ntfy; empty: there is no ntfy notification
	via    route
	alerts []*trackedAlert
	text   string // as last sent; empty if another process sent it
}

// outgoingPage is one page, which all people of an escalation step get.
type outgoingPage struct {
	content
	id      string
	due     []*trackedAlert
	skipped []skippedUser
}

// pageResult says whom a page has reached.
type pageResult struct {
	reached          []bus.Handle
	reachedByCommand []bus.Handle          // the people reached for whom the command has run
	replaced         map[bus.Handle]string // the IDs of the notifications that the page supersedes
}

// recordDeliveries updates the paging state l with the outcome of sending page, and returns whom it reached.
// accepted[i] holds the channels (ntfy or a shell command) that accepted the page for recipients[i].
func (l *lane) recordDeliveries(page outgoingPage, recipients []bus.Handle, accepted []route) pageResult {
	result := pageResult{replaced: map[bus.Handle]string{}}
	l.unreached = nil

	for i, user := range recipients {
		if accepted[i].isEmpty() {
			l.unreached = append(l.unreached, user)
			continue
		}

		result.reached = append(result.reached, user)
		if accepted[i].exec {
			result.reachedByCommand = append(result.reachedByCommand, user)
		}
		if replacedID := l.recordPageTo(user, page.id, accepted[i], page.due); replacedID != "" {
			result.replaced[user] = replacedID
		}
		l.phones[user].text = page.text // the text of the user's current notification
	}
	return result
}

// recordPageTo notes that user has been paged for the due alerts, so that the notification can be updated when they
// change. id identifies the notification. via says how it was sent: as a push notification (ntfy), through the
// operator's shell command (exec), or both.
//
// A user should have only one push notification of each kind. If the new one supersedes an earlier one, recordPageTo
// returns the earlier ID, for the caller to delete.
func (l *lane) recordPageTo(user bus.Handle, id string, via route, due []*trackedAlert) (replacedID string) {
	shown := l.notificationOf(user) // our record of what the user has been sent

	// Updates go through every channel that carried a page for the alerts. If all the earlier alerts have ended, the
	// command needs no more updates about them. The push channel stays, because its notification is still on the phone.
	if !slices.ContainsFunc(shown.alerts, (*trackedAlert).isOpen) {
		shown.via.exec = false
	}

	shown.add(due)
	shown.via = route{ntfy: shown.via.ntfy || via.ntfy, exec: shown.via.exec || via.exec}
	shown.text = "" // differs from any real text, so the next update is always sent

	if via.ntfy && shown.id != id {
		replacedID = shown.id
		shown.id = id
	}
	return replacedID
}

func (l *lane) notificationOf(user bus.Handle) *phoneNotification {
	if l.phones[user] == nil {
		l.phones[user] = &phoneNotification{}
	}
	return l.phones[user]
}

func (p *phoneNotification) undeletedAlerts() []*trackedAlert {
	return lists.Filter(p.alerts, func(t *trackedAlert) bool { return !t.isDeleted })
}

// add adds alerts to the notification. It keeps earlier alerts that are still open, so that the user is told when they end.
func (p *phoneNotification) add(added []*trackedAlert) {
	isAdded := make(map[*trackedAlert]bool, len(added))
	for _, t := range added {
		isAdded[t] = true
	}
	p.alerts = append(lists.Filter(p.alerts, func(t *trackedAlert) bool { return !t.hasEnded && !isAdded[t] }), added...)
}
