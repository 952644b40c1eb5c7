package pager

import (
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
)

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

func (t *tracked) isOpen() bool { return !t.hasEnded }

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

// outgoingPage is one page, which all people of an escalation step get.
type outgoingPage struct {
	content
	id      string
	due     []*tracked
	skipped []skip
}

// pageResult says whom a page has reached.
type pageResult struct {
	reached   []bus.Handle
	byCommand []bus.Handle          // the people reached for whom the command has run
	replaced  map[bus.Handle]string // the IDs of the notifications that the page supersedes
}

// noteDeliveries records the outcome of sending p. accepted has the channels that have accepted it for each person in who.
func (l *lane) noteDeliveries(p outgoingPage, who []bus.Handle, accepted []route) pageResult {
	result := pageResult{replaced: map[bus.Handle]string{}}
	l.unreached = nil
	for i, h := range who {
		if accepted[i].isEmpty() {
			l.unreached = append(l.unreached, h)
			continue
		}
		result.reached = append(result.reached, h)
		if accepted[i].exec {
			result.byCommand = append(result.byCommand, h)
		}
		if old := l.notePage(h, p.id, accepted[i], p.due); old != "" {
			result.replaced[h] = old
		}
		l.phones[h].text = p.text
	}
	return result
}

// notePage records that user who was paged with notification id. It returns the ID of the user's previous notification, which
// the new one supersedes.
func (l *lane) notePage(who bus.Handle, id string, via route, due []*tracked) (replaced string) {
	p := l.phoneOf(who)
	if !slices.ContainsFunc(p.alerts, (*tracked).isOpen) {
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

func (p *phone) undeletedAlerts() []*tracked {
	return filter(p.alerts, func(t *tracked) bool { return !t.isDeleted })
}

// add adds alerts to the notification. It keeps earlier alerts that are still open, so that the user is told when they end.
func (p *phone) add(all []*tracked) {
	isAdded := make(map[*tracked]bool, len(all))
	for _, t := range all {
		isAdded[t] = true
	}
	p.alerts = append(filter(p.alerts, func(t *tracked) bool { return !t.hasEnded && !isAdded[t] }), all...)
}
