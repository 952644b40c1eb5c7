package pager

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/lists"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
	"unibus.internal/cli/unibusctl/internal/rooms/ntfy"
	"unibus.internal/internal/tick"
)

const (
	// buttonLifetime is how long a notification's acknowledge button stays valid. It must not change between releases, because
	// the time at which a button was sent is computed from its expiry.
	buttonLifetime = 24 * time.Hour
	// confirmLifetime is how long the Confirm button stays valid. A user presses it to show that their phone receives pages.
	confirmLifetime = 30 * 24 * time.Hour
	confirmPayload  = "confirm"
	// maxListenRetryInterval is the longest pause between two attempts to subscribe to the button presses.
	maxListenRetryInterval = 30 * time.Second
)

// verifiedPress is a press of an acknowledge button whose token is valid.
type verifiedPress struct {
	ntfy.ButtonPress
	payload string
}

// sentAt returns when the notification with this button was sent, rounded down to a second.
func (p verifiedPress) sentAt() time.Time { return ntfy.ButtonExpiry(p.Button).Add(-buttonLifetime) }

// buttonPayload returns the payload that tells which alerts a notification's acknowledge button covers, namely those in
// shown. sentAt is the time to record in the button, which is no earlier than when any of those alerts became due.
func (s *scheduler) buttonPayload(shown []alertGroup, now time.Time) (payload string, sentAt time.Time) {
	shownAlerts := slices.Concat(shown...)
	first := slices.MinFunc(shownAlerts, compareSeq).Seq
	last := slices.MaxFunc(shownAlerts, compareSeq).Seq

	sentAt = now
	for _, t := range shownAlerts {
		if at := t.DueAt(); at.After(sentAt) { // the clocks of nodes differ a little
			sentAt = at
		}
	}

	// Prefer a range of sequence numbers, FIRST-LAST, because it is shorter than a list of IDs. The range must
	// contain no other alert. It must also have no gap that a late message could fill, since messages from different
	// senders can arrive out of order. There is no gap below s.next.
	inRange := lists.Filter(s.open, func(t *trackedAlert) bool { return first <= t.Seq && t.Seq <= last })
	if len(inRange) == len(shownAlerts) && (first == last || last < s.next) {
		return fmt.Sprintf("%d-%d", first, last), sentAt
	}

	// Otherwise list the IDs, with one ID for each group of alerts.
	selection := alerts.Selection{AsOf: last} // AsOf excludes alerts that join a group later
	for _, g := range shown {
		if len(g) == 1 {
			selection.IDs = append(selection.IDs, g[0].ID())
		} else {
			selection.IDs = append(selection.IDs, g[0].groupID)
		}
	}
	return selection.String(), sentAt
}

// selectPressed returns the alerts that a button press acknowledges: those that its notification showed and that have
// stayed unacknowledged since. A press that ntfy replays therefore cannot renew an acknowledgement that was withdrawn
// or has expired.
func (s *scheduler) selectPressed(press verifiedPress, now time.Time) []alerts.Alert {
	// The payload is either a range of sequence numbers or a list of IDs.
	var covered []alerts.Alert
	if firstText, lastText, isRange := strings.Cut(press.payload, "-"); isRange {
		first, _ := strconv.ParseUint(firstText, 10, 64)
		last, _ := strconv.ParseUint(lastText, 10, 64)
		covered = lists.Filter(s.state.Open(), func(a alerts.Alert) bool { return first <= a.Seq && a.Seq <= last })
	} else if selection, ok := alerts.ParseSelection(press.payload); ok {
		covered = s.state.Select(selection)
	}

	// Skip access requests that were granted automatically and need no action, alerts that aren't firing, and alerts
	// that became due (again) after the notification was sent.
	return lists.Filter(covered, func(a alerts.Alert) bool {
		return !a.AutoGranted && a.Status(now) == alerts.Firing && a.DueAt().Unix() <= press.sentAt().Unix()
	})
}

// listenForButtons receives the button presses of everyone who can be paged, until ctx is canceled. A standby pager
// listens too, so that it knows which phones are confirmed to receive pages when it takes over.
func (p *pager) listenForButtons(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-p.listenersChanged: // the set of users who can be paged has changed
		}
		p.listenUntilChanged(ctx)
	}
}

// listenUntilChanged receives the button presses of the users who can currently be paged. It returns when that set of
// users changes or ctx is canceled.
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
		wake(p.listenersChanged) // pass the signal on to listenForButtons, which subscribes again
	}
	cancel()
	<-done
}

// listen subscribes to the given users' button presses on ntfy, and resubscribes whenever the connection ends. It backs off
// between attempts, because they count against the same rate limit as pages.
func (p *pager) listen(ctx context.Context, people []bus.Handle) {
	for wait := time.Second; ; wait = min(2*wait, maxListenRetryInterval) {
		start := time.Now()
		hasOpened := false

		// Listen blocks until the connection ends. It calls the first callback once the subscription is open.
		err := p.opts.Ntfy.Listen(ctx, people, func() {
			hasOpened = true
			p.status.set(checkButtons, nil) // clear any earlier error from the pager's status
			p.hasListened.Store(true)
		}, p.handlePress)
		if ctx.Err() != nil {
			return
		}

		if !hasOpened {
			p.status.set(checkButtons, fmt.Errorf("acknowledgements from phones are not received: %w", err))
		} else if time.Since(start) >= time.Minute { // the connection lasted, so its end is no reason to back off
			wait = time.Second
		}
		if tick.Pause(ctx, wait) != nil {
			return
		}
	}
}

// handlePress verifies a button press and queues it for the active worker. A valid press also marks the user's phone as
// confirmed, since it shows that the phone receives pages.
func (p *pager) handlePress(pressed ntfy.ButtonPress) {
	now := p.now()
	payload, ok := p.opts.Ntfy.VerifyButton(p.opts.Room, pressed, now)
	if !ok {
		return
	}

	p.mu.Lock()
	phoneID := p.opts.Ntfy.PhoneID(pressed.By)
	isNewlyConfirmed := !p.persistent.Confirmed[phoneID]
	p.persistent.Confirmed[phoneID] = true

	// Drop expired presses, and queue this one unless it is a duplicate or only confirms the phone.
	p.presses = slices.DeleteFunc(p.presses, func(old verifiedPress) bool { return ntfy.ButtonExpiry(old.Button).Before(now) })
	if press := (verifiedPress{pressed, payload}); payload != confirmPayload && !slices.Contains(p.presses, press) {
		p.presses = append(p.presses, press)
	}
	p.mu.Unlock()

	wake(p.buttonPressQueued)
	if isNewlyConfirmed {
		p.Infof("the phone of %s is confirmed to receive pages", pressed.By)
		p.handleRosterChange()
		p.saveState()
	}
}

// RequestConfirmation sends the user a silent notification with a Confirm button. Pressing it proves that the user's phone is
// subscribed, which ntfy itself cannot report. ntfy keeps the notification for a phone that subscribes later.
func RequestConfirmation(ctx context.Context, server *ntfy.Server, room bus.RoomID, user bus.Handle, now time.Time) error {
	return server.Notify(ctx, ntfy.Notification{
		To: user, ID: notificationPrefix(room, kindConfirm), Title: string(room) + ": confirm this phone",
		Text:   fmt.Sprintf("Press Confirm to show that this phone gets the pages for %s.", user),
		Button: server.SignButton(room, user, confirmPayload, now.Add(confirmLifetime)), Label: "Confirm",
	})
}
