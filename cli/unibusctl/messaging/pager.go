package messaging

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
	"unibus.internal/cli/unibusctl/alerts"
	"unibus.internal/cli/unibusctl/ntfy"
	"unibus.internal/cli/unibusctl/term"
)

const (
	// retryInterval is the delay before a failed page is retried, and the longest backoff when listening for
	// button presses fails.
	retryInterval = 10 * time.Second
	// silentUpdateInterval is the pause after each silent update of a notification. ntfy allows a burst of 60
	// requests and then one per 5 s, and pages must not be delayed by that rate limit.
	silentUpdateInterval = 5 * time.Second
	// silentUpdateRetry is the pause after a failed silent update.
	silentUpdateRetry = time.Minute
	// catchUpTimeout is the time without a message after which the pager counts as caught up.
	catchUpTimeout = 3 * time.Second
	// membersTimeout limits a request for the members who can be paged.
	membersTimeout = 3 * time.Second
)

// PagerOptions configures a pager, which pages users for a room's alerts until they are acknowledged.
type PagerOptions struct {
	ForwarderOptions
	Steps []bus.RoomID  // escalation steps: rooms whose members are paged in turn, cyclically
	Wait  time.Duration // time between escalation steps
	Ntfy  *ntfy.Server  // nil: run the Forwarder's command for each user, without an acknowledge button
}

// RunPager pages users while this process is the active worker.
func (t *Session) RunPager(ctx context.Context, c PagerOptions) error {
	c.isPager = true
	return t.withLease(ctx, c.ForwarderOptions, func(ctx context.Context, r *client.Room, next uint64, at time.Time) error {
		return (&pager{
			Console: t.Console, API: t.API, PagerOptions: c, room: r, presses: make(chan ntfy.ButtonPress, 100),
			state: alerts.State{
				Pager: t.API.Key(),
				Name:  c.Name,
			}, onCall: map[bus.RoomID][]bus.Handle{}, sentText: map[string]string{}, handledPresses: map[ntfy.ButtonPress]bool{},
			requests: make(chan []bus.AccessRequestInfo), publishedRequests: map[string]bool{}, owners: map[bus.RoomID][]string{},
		}).run(ctx, next, at)
	})
}

// pager is the state of one RunPager call. Only one goroutine uses it.
type pager struct {
	*term.Console
	API *client.Client
	PagerOptions
	room  *client.Room
	state alerts.State

	requests          chan []bus.AccessRequestInfo // current access requests for the pager's rooms
	publishedRequests map[string]bool              // topics of the request messages already published
	owners            map[bus.RoomID][]string      // owners to page for a request, as last known

	members        map[bus.UserKey]bus.MemberInfo // members of the room, including former ones
	onCall         map[bus.RoomID][]bus.Handle    // users to page at each step, as last known
	lookups        lookupLimiter
	sentText       map[string]string // text last sent to each user
	retryAt        time.Time         // no page before this time, because the last one reached nobody
	lastStep       alerts.Escalation // the latest step that this process has paged
	unreached      []string          // users whom that step failed to reach
	unreachedAt    time.Time
	nextUpdateAt   time.Time // no silent update before this time
	presses        chan ntfy.ButtonPress
	handledPresses map[ntfy.ButtonPress]bool // presses already handled: ntfy replays recent ones
	listeningTo    []bus.Handle              // users whose button presses are subscribed to
	stopListening  func()                    // cancels that subscription
}

func (c *pager) run(ctx context.Context, next uint64, at time.Time) error {
	if err := c.loadMembers(ctx); err != nil { // without the members, acknowledgements would be ignored
		return err
	}
	end, _, err := c.room.Cursor(ctx, client.FromNow())
	if err != nil {
		return err
	}
	incoming := make(chan client.Message, 4096)
	sub, err := c.room.Subscribe(ctx, client.SubscribeOptions{
		From: client.FromCursor(next, at), OnStall: c.Forwarder.Lease.SetStalled,
		OnGap: func(g client.Gap) {
			warnGap(c.Console, g)
		},
	}, func(m client.Message) {
		select {
		case incoming <- m:
		case <-ctx.Done():
		}
	})
	if err != nil {
		return err
	}
	defer sub.Unsubscribe()
	c.stopListening = func() {}
	defer func() { c.stopListening() }()
	go c.watchRequests(ctx)
	wait := catchUpTimeout
	if next >= end {
		wait = 0
	}
	for {
		requests := c.requests
		if next < end { // not caught up: the room may already have these requests
			requests = nil
		}
		select {
		case all := <-requests:
			c.publishRequests(ctx, all)
		case m := <-incoming:
			c.state.Apply(m, c.lookupSender(ctx, m.Sender))
			if alerts.IsAck(m.Topic) {
				c.nextUpdateAt = time.Time{} // tell the other paged users at once
			}
			// catch up before paging: a later message may acknowledge
			if next, at = m.Next, m.Time; len(incoming) > 0 || next < end {
				continue
			}
		case p := <-c.presses:
			c.handleButtonPress(ctx, p)
		case <-time.After(wait):
			end = 0
		case <-ctx.Done():
			return ctx.Err()
		}
		wait = c.runDue(ctx)
		if len(c.state.Open()) > 0 || len(c.state.Notified()) == 0 { // a standby must replay open alerts and pending resolutions
			c.Forwarder.Lease.Advance(c.state.Cursor(next, at))
		}
	}
}

// loadMembers fetches the room's members, and the users to page at each step.
func (c *pager) loadMembers(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, membersTimeout)
	defer cancel()
	all, err := c.API.Members(ctx, c.Room, true)
	if err != nil {
		return err
	}
	c.members = map[bus.UserKey]bus.MemberInfo{}
	for _, m := range all {
		c.members[m.SignPub] = m
	}
	for _, step := range c.Steps {
		on := all
		if step != c.Room {
			if on, err = c.API.Members(ctx, step, false); err != nil {
				return err
			}
		}
		c.onCall[step] = c.selectOnCall(on)
	}
	return nil
}

// selectOnCall returns the members who have an on-call shift, or all members if nobody has one. Only users who
// may publish in the alert room are paged.
func (c *pager) selectOnCall(members []bus.MemberInfo) (all []bus.Handle) {
	var shift []bus.Handle
	for _, m := range members {
		if m.Status != bus.Present || !c.canPage(m.SignPub) {
			continue
		}
		if all = append(all, m.Handle); m.ExpiresAt != nil {
			shift = append(shift, m.Handle)
		}
	}
	if len(shift) > 0 {
		return shift
	}
	return all
}

// canPage reports whether a user may be paged, and may acknowledge alerts.
func (c *pager) canPage(k bus.UserKey) bool {
	m := c.members[k]
	return m.Status == bus.Present && m.UserStatus == bus.Active && !m.Expired && m.Hook == "" && m.Role.MayPublish() &&
		k != c.state.Pager
}

func (c *pager) canPageHandle(handle string) bool {
	for k, m := range c.members {
		if string(m.Handle) == handle && c.canPage(k) {
			return true
		}
	}
	return false
}

// lookupSender returns the member with key k, and reloads the members if k is unknown.
func (c *pager) lookupSender(ctx context.Context, k bus.UserKey) bus.MemberInfo {
	if _, known := c.members[k]; !known && c.lookups.allow(k, time.Now(), silentUpdateInterval) {
		if err := c.loadMembers(ctx); err != nil {
			c.Infof("WARNING: who is in room %s is not known now: %v", c.Room, err)
		}
	}
	return c.members[k]
}

// runDue sends the pages and updates that are due, and returns the time until the next one. All alerts share one
// notification: a hundred would bury the important one, and exceed the server's rate limit.
func (c *pager) runDue(ctx context.Context) time.Duration {
	c.listenForButtons(ctx)
	now, wait := c.Forwarder.Lease.ServerTime(), time.Minute
	c.state.Expire(now)
	step, due := c.state.NextStep(now, c.Wait)
	switch retryAt := c.unreachedAt.Add(retryInterval); {
	case step.Step == 0:
		c.unreached = nil
	case due && !now.Before(c.retryAt):
		c.escalate(ctx, step)
		return 0
	case len(c.unreached) > 0 && !now.Before(retryAt):
		_ = c.loadMembers(ctx) // without a quorum, use the cached members
		c.page(ctx, c.unreached)
		return 0
	default:
		wait = min(wait, max(step.Since.Sub(now), c.retryAt.Sub(now)))
		if len(c.unreached) > 0 {
			wait = min(wait, retryAt.Sub(now))
		}
	}
	return max(0, min(wait, c.updateNotifications(ctx, now)))
}

// updateNotifications silently replaces outdated notifications, as after an acknowledgement. It returns the time
// until the next update may be due.
func (c *pager) updateNotifications(ctx context.Context, now time.Time) time.Duration {
	var outdated []string
	for _, h := range c.state.Notified() {
		if c.sentText[h] != c.state.Summary() {
			outdated = append(outdated, h)
		} else if len(c.state.Open()) == 0 {
			c.state.ClearNotified(h)
		}
	}
	if len(outdated) == 0 {
		return time.Minute
	}
	if left := c.nextUpdateAt.Sub(now); left > 0 {
		return left
	}
	c.nextUpdateAt = now.Add(time.Duration(len(outdated)) * silentUpdateInterval)
	if _, err := c.notifyAll(ctx, outdated, false); err != nil && ctx.Err() == nil {
		c.nextUpdateAt = now.Add(silentUpdateRetry)
		c.Infof("WARNING: not everybody knows the newest state: %v", err)
	}
	return 0
}

// escalate pages the users of one step. Steps without users are skipped.
func (c *pager) escalate(ctx context.Context, esc alerts.Escalation) {
	if err := c.loadMembers(ctx); err != nil && ctx.Err() == nil {
		c.Infof("WARNING: calling those who were on duty before: %v", err)
	}
	var who []string
	for range c.Steps {
		for _, h := range c.onCall[c.Steps[(esc.Step-1)%len(c.Steps)]] {
			who = append(who, string(h))
		}
		if who != nil {
			break
		}
		esc.Step++
	}
	who = c.recipients(ctx, who)
	c.lastStep = esc
	if !c.page(ctx, who) && ctx.Err() == nil { // nobody was reached: escalate early
		c.unreached, c.retryAt = nil, c.Forwarder.Lease.ServerTime().Add(retryInterval)
		esc.Since = c.retryAt.Add(-c.Wait)
		c.state.RecordPage(esc, nil)
	}
}

// page pages users for the latest step, and reports whether any was reached.
func (c *pager) page(ctx context.Context, who []string) bool {
	reached, why := c.notifyAll(ctx, who, true)
	if ctx.Err() != nil {
		return false
	}
	if len(who) == 0 {
		why = errors.New("nobody is on duty")
	}
	c.Forwarder.Lease.SetStalled(why)
	c.unreached = slices.DeleteFunc(slices.Clone(who),
		func(h string) bool { return slices.Contains(reached, h) || !c.canPageHandle(h) })
	c.unreachedAt = c.Forwarder.Lease.ServerTime()
	if len(c.unreached) > 0 || len(who) == 0 {
		c.Infof("WARNING: %s could not be paged: %v", cmp.Or(strings.Join(c.unreached, ", "), "somebody"), why)
	}
	if len(reached) == 0 {
		return false
	}
	c.Infof("paged %s", strings.Join(reached, ", "))
	c.state.RecordPage(c.lastStep, reached)
	// not awaited: paging continues without a quorum
	c.room.PublishAsync(context.WithoutCancel(ctx), c.state.PageMessage(c.lastStep, reached))
	return true
}

// notifyAll sends the current summary to users concurrently, as a page if urgent is set. It skips users who may
// no longer publish in the room.
func (c *pager) notifyAll(ctx context.Context, who []string, urgent bool) (reached []string, why error) {
	if c.Forwarder.Lease.RenewIfStale(ctx); ctx.Err() != nil { // another process took over while this one was frozen
		return nil, ctx.Err()
	}
	if !urgent { // callers of page have just reloaded the members
		_ = c.loadMembers(ctx)
	}
	who = slices.DeleteFunc(slices.Clone(who), func(h string) bool {
		if c.canPageHandle(h) {
			return false
		}
		c.state.ClearNotified(h)
		return true
	})
	summary, errs := c.state.Summary(), make([]error, len(who))
	var all sync.WaitGroup
	for i, h := range who {
		all.Go(func() { errs[i] = c.notify(ctx, h, summary, urgent) })
	}
	all.Wait()
	for i, h := range who {
		if errs[i] == nil {
			c.sentText[h], reached = summary, append(reached, h)
		}
		why = cmp.Or(why, errs[i])
	}
	return reached, why
}

func (c *pager) notify(ctx context.Context, who, summary string, urgent bool) error {
	unacked := c.state.Unacked()
	if c.Ntfy == nil {
		return c.Forwarder.RunOnce(ctx, client.Message{
			Room: c.Room, Topic: "alert", Sender: c.state.Pager,
			Data: []byte(summary),
		}, string(c.members[c.state.Pager].Handle),
			"UNIBUS_TO="+who, "UNIBUS_OPEN="+strconv.Itoa(len(unacked)), "UNIBUS_RINGS="+strconv.FormatBool(urgent))
	}
	n := ntfy.Notification{
		To: bus.Handle(who), Name: string(c.Room), Title: fmt.Sprintf("%s: %d open", c.Room, len(unacked)), Text: summary,
		Urgent: urgent,
	}
	if len(unacked) > 0 {
		which := fmt.Sprintf("%d-%d", unacked[0].Seq, unacked[len(unacked)-1].Seq)
		n.Button = c.Ntfy.SignButton(c.Room, n.To, which, c.Forwarder.Lease.ServerTime().Add(alerts.MaxAge))
	}
	return c.Ntfy.Notify(ctx, n)
}

// listenForButtons subscribes to the button presses of all users who can be paged.
func (c *pager) listenForButtons(ctx context.Context) {
	var people []bus.Handle
	for k, m := range c.members {
		if c.canPage(k) {
			people = append(people, m.Handle)
		}
	}
	slices.Sort(people)
	if c.Ntfy == nil || c.listeningTo != nil && slices.Equal(people, c.listeningTo) {
		return
	}
	c.stopListening()
	ctx, c.stopListening = context.WithCancel(ctx)
	c.listeningTo = people
	go func() {
		// retries use up the rate limit that pages need
		for wait := time.Second; ctx.Err() == nil; wait = min(2*wait, retryInterval) {
			start := time.Now()
			err := c.Ntfy.Listen(ctx, people, func(p ntfy.ButtonPress) {
				select {
				case c.presses <- p:
				case <-ctx.Done():
				}
			})
			if time.Since(start) >= time.Minute { // a connection may end at any time
				wait = time.Second
			} else if ctx.Err() == nil {
				c.Infof("WARNING: acknowledgements from phones are not received now: %v", err)
			}
			select {
			case <-ctx.Done():
			case <-time.After(wait):
			}
		}
	}()
}

// handleButtonPress publishes a user's acknowledgement, if that user may publish in the room now. A repeated
// press has no effect.
func (c *pager) handleButtonPress(ctx context.Context, p ntfy.ButtonPress) {
	which, ok := c.Ntfy.VerifyButton(c.Room, p, c.Forwarder.Lease.ServerTime())
	if !ok || c.handledPresses[p] || len(c.state.Unacked()) == 0 {
		return
	}
	if err := c.loadMembers(ctx); err != nil {
		time.AfterFunc(retryInterval, func() { // the user's rights are unknown: retry later
			select {
			case c.presses <- p:
			case <-ctx.Done():
			}
		})
		return
	}
	c.handledPresses[p] = true
	if !c.canPageHandle(string(p.By)) {
		c.Infof("WARNING: %s has pressed a button, but may not write in room %s now", p.By, c.Room)
		return
	}
	if c.state.Ack(which, string(p.By)) {
		c.nextUpdateAt = time.Time{} // update the notification at once, as confirmation
		c.room.PublishAsync(context.WithoutCancel(ctx), alerts.AckMessage(which, string(p.By)))
	}
}

// Ack acknowledges the alert with the sequence number which, or all unacknowledged alerts if which is empty.
func (t *Session) Ack(ctx context.Context, id bus.RoomID, which string) error {
	return t.withRoom(ctx, id, func(ctx context.Context, r *client.Room, _ *outageReporter) error {
		if err := checkAlertRoom(r); err != nil {
			return err
		}
		ctx, cancel := t.WithTimeout(ctx, term.ChangeTimeout)
		defer cancel()
		done := "Acknowledged alert #" + which
		if which == "" {
			done = "Acknowledged all alerts"
			next, _, err := r.Cursor(ctx, client.FromNow())
			if err != nil {
				return err
			}
			which = fmt.Sprintf("1-%d", next-1)
		}
		sending := r.PublishAsync(ctx, alerts.AckMessage(which, ""))
		if !t.IsPretty() {
			return t.awaitAck(ctx, r, sending)
		}
		if _, err := sending.Wait(ctx); err != nil {
			return err
		}
		return t.Printf("%s in room %s.", done, id)
	})
}
