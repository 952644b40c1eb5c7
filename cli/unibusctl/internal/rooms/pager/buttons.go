package pager

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/rooms/alerts"
	"unibus.internal/cli/unibusctl/internal/rooms/ntfy"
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

// press is a press of an acknowledge button whose token is valid.
type press struct {
	ntfy.ButtonPress
	payload string
}

// sentAt returns when the notification with this button was sent, rounded down to a second.
func (p press) sentAt() time.Time { return ntfy.ButtonExpiry(p.Button).Add(-buttonLifetime) }

// buttonPayload returns the payload of the acknowledge button for the alerts in shown, and a time at which all of them were
// due. If possible, the payload is a range of sequence numbers, FIRST-LAST, which pagers of earlier releases understand.
func (s *scheduler) buttonPayload(shown []group, now time.Time) (payload string, sent time.Time) {
	all := slices.Concat(shown...)
	first := slices.MinFunc(all, compareSeq).Seq
	last := slices.MaxFunc(all, compareSeq).Seq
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

// selectPressed returns the alerts that a button press acknowledges: those that its notification showed and that have stayed
// unacknowledged since. A press that ntfy replays therefore cannot renew an acknowledgement that was withdrawn or has expired.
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

// listenForButtons receives the button presses of everyone who can be paged, until ctx is done. A standby pager listens too,
// so that it knows which phones are confirmed to receive pages when it takes over.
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

// listenUntilChanged receives the button presses of the users who can currently be paged. It returns when that set of users
// changes or ctx is done.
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

// listen subscribes to the given users' button presses on ntfy, and resubscribes whenever the connection ends. It backs off
// between attempts, because they count against the same rate limit as pages.
func (p *pager) listen(ctx context.Context, people []bus.Handle) {
	for wait := time.Second; ; wait = min(2*wait, maxListenRetryInterval) {
		start := time.Now()
		hasOpened := false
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

// handlePress verifies a button press and queues it for the active worker. A valid press also marks the user's phone as
// confirmed, since it shows that the phone receives pages.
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
		p.Infof("the phone of %s is confirmed to receive pages", pressed.By)
		p.review()
		p.save()
	}
}

// RequestConfirmation sends the user a silent notification with a Confirm button. Pressing it proves that the user's phone is
// subscribed, which ntfy itself cannot report. ntfy keeps the notification for a phone that subscribes later.
func RequestConfirmation(ctx context.Context, server *ntfy.Server, room bus.RoomID, who bus.Handle, now time.Time) error {
	return server.Notify(ctx, ntfy.Notification{
		To: who, ID: notificationPrefix(room, kindConfirm), Title: string(room) + ": confirm this phone",
		Text:   fmt.Sprintf("Press Confirm to show that this phone gets the pages for %s.", who),
		Button: server.SignButton(room, who, confirmPayload, now.Add(confirmLifetime)), Label: "Confirm",
	})
}
