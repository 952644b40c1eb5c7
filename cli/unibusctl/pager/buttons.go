package pager

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/alerts"
	"unibus.internal/cli/unibusctl/ntfy"
)

const (
	// buttonLifetime is how long an acknowledge button works. Its expiry also tells when it was sent, so this must not
	// change between releases.
	buttonLifetime = 24 * time.Hour
	// confirmLifetime is how long the button works that confirms a phone.
	confirmLifetime = 30 * 24 * time.Hour
	confirmPayload  = "confirm"
)

// press is a press of an acknowledge button whose token is valid.
type press struct {
	ntfy.ButtonPress
	payload string
}

// sentAt returns when the notification with this button was sent, rounded down to a second.
func (p press) sentAt() time.Time { return ntfy.ButtonExpiry(p.Button).Add(-buttonLifetime) }

// buttonPayload returns what names the alerts of a page in its button, and a time at which all of them were due.
// If possible that is FIRST-LAST, a range of sequence numbers, which pagers of earlier releases understand.
func (s *scheduler) buttonPayload(shown []group, now time.Time) (payload string, sent time.Time) {
	all := slices.Concat(shown...)
	first, last := slices.MinFunc(all, compareSeq).Seq, slices.MaxFunc(all, compareSeq).Seq
	sent = now
	for _, t := range all {
		if at := t.DueAt(); at.After(sent) { // the clocks of nodes differ a little
			sent = at
		}
	}
	inRange := filter(s.open, func(t *tracked) bool { return first <= t.Seq && t.Seq <= last })
	// A message within the range may still be on its way, since senders are not ordered among each other.
	if len(inRange) == len(all) && (first == last || last < s.next) {
		return fmt.Sprintf("%d-%d", first, last), sent
	}
	selection := alerts.Selection{AsOf: last}
	for _, g := range shown {
		if len(g) == 1 {
			selection.IDs = append(selection.IDs, g[0].ID())
		} else {
			selection.IDs = append(selection.IDs, g[0].groupID)
		}
	}
	return selection.String(), sent
}

// selectPressed returns the alerts that a press acknowledges: those that its notification showed, if they have been
// unacknowledged ever since. So a press that ntfy replays cannot undo an unack or an expiry.
func (s *scheduler) selectPressed(p press, now time.Time) []alerts.Alert {
	var named []alerts.Alert
	if a, b, isRange := strings.Cut(p.payload, "-"); isRange {
		first, _ := strconv.ParseUint(a, 10, 64)
		last, _ := strconv.ParseUint(b, 10, 64)
		named = filter(s.state.Open(), func(a alerts.Alert) bool { return first <= a.Seq && a.Seq <= last })
	} else if selection, ok := alerts.ParseSelection(p.payload); ok {
		named = s.state.Select(selection)
	}
	return filter(named, func(a alerts.Alert) bool {
		return !a.AutoGranted && a.Status(now) == alerts.Firing && a.DueAt().Unix() <= p.sentAt().Unix()
	})
}

// listenForButtons receives the button presses of all people who can be paged, until ctx ends. A standby worker
// listens too, so that it knows the confirmed phones when it takes over.
func (p *pager) listenForButtons(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.listenersChanged:
		}
		p.listenUntilChanged(ctx)
	}
}

// listenUntilChanged listens to the current people, and returns when they change.
func (p *pager) listenUntilChanged(ctx context.Context) {
	people := p.cachedRoster().pageable(p.now())
	listenCtx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	go func() {
		defer close(done)
		p.listen(listenCtx, people)
	}()
	select {
	case <-ctx.Done():
	case <-p.listenersChanged:
		signal(p.listenersChanged)
	}
	cancel()
	<-done
}

// listen subscribes again whenever the connection ends. It backs off, because retries use up the rate limit that
// pages need.
func (p *pager) listen(ctx context.Context, people []bus.Handle) {
	for wait := time.Second; ; wait = min(2*wait, 3*minRetryInterval) {
		start, hasOpened := time.Now(), false
		err := p.opts.Ntfy.Listen(ctx, people, func() {
			hasOpened = true
			p.status.set(checkButtons, nil)
			p.hasListened.Store(true)
		}, p.handlePress)
		if ctx.Err() != nil {
			return
		}
		if !hasOpened {
			p.status.set(checkButtons, fmt.Errorf("acknowledgements from phones are not received: %w", err))
		} else if time.Since(start) >= time.Minute { // a connection may end at any time
			wait = time.Second
		}
		if !sleep(ctx, wait) {
			return
		}
	}
}

// handlePress verifies a press, and queues it for the active worker. Any valid press shows that the phone gets pages.
func (p *pager) handlePress(pressed ntfy.ButtonPress) {
	now := p.now()
	payload, ok := p.opts.Ntfy.VerifyButton(p.opts.Room, pressed, now)
	if !ok {
		return
	}
	p.mu.Lock()
	phone := p.opts.Ntfy.PhoneID(pressed.By)
	isNew := !p.memory.Confirmed[phone]
	p.memory.Confirmed[phone] = true
	p.presses = slices.DeleteFunc(p.presses, func(old press) bool { return ntfy.ButtonExpiry(old.Button).Before(now) })
	if one := (press{pressed, payload}); payload != confirmPayload && !slices.Contains(p.presses, one) {
		p.presses = append(p.presses, one)
	}
	p.mu.Unlock()
	signal(p.pressed)
	if isNew {
		p.Infof("the phone of %s is confirmed", pressed.By)
		p.review()
		p.save()
	}
}

// RequestConfirmation sends a silent notification with a button, by which a person shows that the phone is
// subscribed. ntfy cannot tell that. The server keeps the notification for a phone that subscribes later.
func RequestConfirmation(ctx context.Context, server *ntfy.Server, room bus.RoomID, who bus.Handle, now time.Time) error {
	return server.Notify(ctx, ntfy.Notification{
		To: who, ID: notificationPrefix(room, kindConfirm), Title: string(room) + ": confirm this phone",
		Text:   fmt.Sprintf("Press Confirm to show that this phone gets the pages for %s.", who),
		Button: server.SignButton(room, who, confirmPayload, now.Add(confirmLifetime)), Label: "Confirm",
	})
}
