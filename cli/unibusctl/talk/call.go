package talk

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
	again = 10 * time.Second
	// silentUpdateInterval is the pause after each silent update of a notification. ntfy allows a burst of 60
	// requests and then one per 5 s, and pages must not be delayed by that rate limit.
	calm = 5 * time.Second
	// silentUpdateRetry is the pause after a failed silent update.
	later = time.Minute
	// catchUpTimeout is the time without a message after which the pager counts as caught up.
	quiet = 3 * time.Second
	// membersTimeout limits a request for the members who can be paged.
	askMembers = 3 * time.Second
)

// PagerOptions configures a pager, which pages users for a room's alerts until they are acknowledged.
type Calling struct {
	Shared
	Steps []bus.RoomID  // escalation steps: rooms whose members are paged in turn, cyclically
	Wait  time.Duration // time between escalation steps
	Ntfy  *ntfy.Server  // nil: run the Forwarder's command for each user, without an acknowledge button
}

// RunPager pages users while this process is the active worker.
func (t *Talk) Call(ctx context.Context, c Calling) error {
	return t.hold(ctx, c.Shared, func(ctx context.Context, r *client.Room, next uint64, at time.Time) error {
		return (&caller{
			Console: t.Console, API: t.API, Calling: c, room: r, pressed: make(chan ntfy.ButtonPress, 100),
			state: alerts.State{Pager: t.API.Key(), Name: c.Name}, duty: map[bus.RoomID][]bus.Handle{}, shown: map[string]string{}, done: map[ntfy.ButtonPress]bool{},
			requests: make(chan []bus.AccessRequestInfo), told: map[string]bool{}, owners: map[bus.RoomID][]string{},
		}).run(ctx, next, at)
	})
}

// pager is the state of one RunPager call. Only one goroutine uses it.
type caller struct {
	*term.Console
	API *client.Client
	Calling
	room  *client.Room
	state alerts.State

	requests chan []bus.AccessRequestInfo // current access requests for the pager's rooms
	told     map[string]bool              // topics of the request messages already published
	owners   map[bus.RoomID][]string      // owners to page for a request, as last known

	people   map[bus.UserKey]bus.MemberInfo // members of the room, including former ones
	duty     map[bus.RoomID][]bus.Handle    // users to page at each step, as last known
	asked    strangers
	shown    map[string]string // text last sent to each user
	retry    time.Time         // no page before this time, because the last one reached nobody
	last     alerts.Escalation // the latest step that this process has paged
	missed   []string          // users whom that step failed to reach
	missedAt time.Time
	calm     time.Time // no silent update before this time
	pressed  chan ntfy.ButtonPress
	done     map[ntfy.ButtonPress]bool // presses already handled: ntfy replays recent ones
	hears    []bus.Handle              // users whose button presses are subscribed to
	deaf     func()                    // cancels that subscription
}

func (c *caller) run(ctx context.Context, next uint64, at time.Time) error {
	if err := c.ask(ctx); err != nil { // without the members, acknowledgements would be ignored
		return err
	}
	end, _, err := c.room.Place(ctx, client.FromNow())
	if err != nil {
		return err
	}
	come := make(chan client.Message, 4096)
	hearing, err := c.room.Subscribe(ctx, client.Hear{From: client.FromPlace(next, at), OnStall: c.Forward.Lease.SetStalled, OnGap: func(g client.Gap) {
		warnGap(c.Console, g)
	}}, func(m client.Message) {
		select {
		case come <- m:
		case <-ctx.Done():
		}
	})
	if err != nil {
		return err
	}
	defer hearing.Unsubscribe()
	c.deaf = func() {}
	defer func() { c.deaf() }()
	go c.watchRequests(ctx)
	wait := quiet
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
			c.tellRequests(ctx, all)
		case m := <-come:
			c.state.Apply(m, c.who(ctx, m.Sender))
			if alerts.IsAck(m.Topic) {
				c.calm = time.Time{} // tell the other paged users at once
			}
			if next, at = m.Next, m.Time; len(come) > 0 || next < end { // catch up before paging: a later message may acknowledge
				continue
			}
		case p := <-c.pressed:
			c.press(ctx, p)
		case <-time.After(wait):
			end = 0
		case <-ctx.Done():
			return ctx.Err()
		}
		wait = c.work(ctx)
		if len(c.state.Open()) > 0 || len(c.state.Notified()) == 0 { // a standby must replay open alerts and pending resolutions
			c.Forward.Lease.Advance(c.state.Cursor(next, at))
		}
	}
}

// loadMembers fetches the room's members, and the users to page at each step.
func (c *caller) ask(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, askMembers)
	defer cancel()
	all, err := c.API.Members(ctx, c.Room, true)
	if err != nil {
		return err
	}
	c.people = map[bus.UserKey]bus.MemberInfo{}
	for _, m := range all {
		c.people[m.SignPub] = m
	}
	for _, step := range c.Steps {
		on := all
		if step != c.Room {
			if on, err = c.API.Members(ctx, step, false); err != nil {
				return err
			}
		}
		c.duty[step] = c.onDuty(on)
	}
	return nil
}

// selectOnCall returns the members who have an on-call shift, or all members if nobody has one. Only users who
// may publish in the alert room are paged.
func (c *caller) onDuty(members []bus.MemberInfo) (all []bus.Handle) {
	var shift []bus.Handle
	for _, m := range members {
		if m.Status != bus.Present || !c.may(m.SignPub) {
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
func (c *caller) may(k bus.UserKey) bool {
	m := c.people[k]
	return m.Status == bus.Present && m.UserStatus == bus.Active && !m.Expired && m.Hook == "" && m.Role.MayPublish() && k != c.state.Pager
}

func (c *caller) mayNow(handle string) bool {
	for k, m := range c.people {
		if string(m.Handle) == handle && c.may(k) {
			return true
		}
	}
	return false
}

// lookupSender returns the member with key k, and reloads the members if k is unknown.
func (c *caller) who(ctx context.Context, k bus.UserKey) bus.MemberInfo {
	if _, known := c.people[k]; !known && c.asked.due(k, time.Now(), calm) {
		if err := c.ask(ctx); err != nil {
			c.Say("WARNING: who is in room %s is not known now: %v", c.Room, err)
		}
	}
	return c.people[k]
}

// runDue sends the pages and updates that are due, and returns the time until the next one. All alerts share one
// notification: a hundred would bury the important one, and exceed the server's rate limit.
func (c *caller) work(ctx context.Context) time.Duration {
	c.hear(ctx)
	now, wait := c.Forward.Lease.ServerTime(), time.Minute
	c.state.Expire(now)
	call, due := c.state.NextStep(now, c.Wait)
	switch missed := c.missedAt.Add(again); {
	case call.Step == 0:
		c.missed = nil
	case due && !now.Before(c.retry):
		c.call(ctx, call)
		return 0
	case len(c.missed) > 0 && !now.Before(missed):
		_ = c.ask(ctx) // without a quorum, use the cached members
		c.ring(ctx, c.missed)
		return 0
	default:
		wait = min(wait, max(call.Since.Sub(now), c.retry.Sub(now)))
		if len(c.missed) > 0 {
			wait = min(wait, missed.Sub(now))
		}
	}
	return max(0, min(wait, c.tell(ctx, now)))
}

// updateNotifications silently replaces outdated notifications, as after an acknowledgement. It returns the time
// until the next update may be due.
func (c *caller) tell(ctx context.Context, now time.Time) time.Duration {
	var old []string
	for _, h := range c.state.Notified() {
		if c.shown[h] != c.state.Summary() {
			old = append(old, h)
		} else if len(c.state.Open()) == 0 {
			c.state.ClearNotified(h)
		}
	}
	if len(old) == 0 {
		return time.Minute
	}
	if left := c.calm.Sub(now); left > 0 {
		return left
	}
	c.calm = now.Add(time.Duration(len(old)) * calm)
	if _, err := c.reach(ctx, old, false); err != nil && ctx.Err() == nil {
		c.calm = now.Add(later)
		c.Say("WARNING: not everybody knows the newest state: %v", err)
	}
	return 0
}

// escalate pages the users of one step. Steps without users are skipped.
func (c *caller) call(ctx context.Context, call alerts.Escalation) {
	if err := c.ask(ctx); err != nil && ctx.Err() == nil {
		c.Say("WARNING: calling those who were on duty before: %v", err)
	}
	var who []string
	for range c.Steps {
		for _, h := range c.duty[c.Steps[(call.Step-1)%len(c.Steps)]] {
			who = append(who, string(h))
		}
		if who != nil {
			break
		}
		call.Step++
	}
	who = c.withOwners(ctx, who)
	c.last = call
	if !c.ring(ctx, who) && ctx.Err() == nil { // nobody was reached: escalate early
		c.missed, c.retry = nil, c.Forward.Lease.ServerTime().Add(again)
		call.Since = c.retry.Add(-c.Wait)
		c.state.RecordPage(call, nil)
	}
}

// page pages users for the latest step, and reports whether any was reached.
func (c *caller) ring(ctx context.Context, who []string) bool {
	reached, why := c.reach(ctx, who, true)
	if ctx.Err() != nil {
		return false
	}
	if len(who) == 0 {
		why = errors.New("nobody is on duty")
	}
	c.Forward.Lease.SetStalled(why)
	c.missed = slices.DeleteFunc(slices.Clone(who), func(h string) bool { return slices.Contains(reached, h) || !c.mayNow(h) })
	c.missedAt = c.Forward.Lease.ServerTime()
	if len(c.missed) > 0 || len(who) == 0 {
		c.Say("WARNING: %s could not be paged: %v", cmp.Or(strings.Join(c.missed, ", "), "somebody"), why)
	}
	if len(reached) == 0 {
		return false
	}
	c.Say("paged %s", strings.Join(reached, ", "))
	c.state.RecordPage(c.last, reached)
	c.room.Send(context.WithoutCancel(ctx), c.state.PageMessage(c.last, reached)) // not awaited: paging continues without a quorum
	return true
}

// notifyAll sends the current summary to users concurrently, as a page if urgent is set. It skips users who may
// no longer publish in the room.
func (c *caller) reach(ctx context.Context, who []string, rings bool) (reached []string, why error) {
	if c.Forward.Lease.RenewIfStale(ctx); ctx.Err() != nil { // another process took over while this one was frozen
		return nil, ctx.Err()
	}
	if !rings { // callers of page have just reloaded the members
		_ = c.ask(ctx)
	}
	who = slices.DeleteFunc(slices.Clone(who), func(h string) bool {
		if c.mayNow(h) {
			return false
		}
		c.state.ClearNotified(h)
		return true
	})
	says, errs := c.state.Summary(), make([]error, len(who))
	var all sync.WaitGroup
	for i, h := range who {
		all.Go(func() { errs[i] = c.notify(ctx, h, says, rings) })
	}
	all.Wait()
	for i, h := range who {
		if errs[i] == nil {
			c.shown[h], reached = says, append(reached, h)
		}
		why = cmp.Or(why, errs[i])
	}
	return reached, why
}

func (c *caller) notify(ctx context.Context, who, says string, rings bool) error {
	waiting := c.state.Unacked()
	if c.Ntfy == nil {
		return c.Forward.RunOnce(ctx, client.Message{Room: c.Room, Topic: "alert", Sender: c.state.Pager, Data: []byte(says)}, string(c.people[c.state.Pager].Handle),
			"UNIBUS_TO="+who, "UNIBUS_OPEN="+strconv.Itoa(len(waiting)), "UNIBUS_RINGS="+strconv.FormatBool(rings))
	}
	n := ntfy.Notification{To: bus.Handle(who), Name: string(c.Room), Title: fmt.Sprintf("%s: %d open", c.Room, len(waiting)), Text: says, Urgent: rings}
	if len(waiting) > 0 {
		which := fmt.Sprintf("%d-%d", waiting[0].Seq, waiting[len(waiting)-1].Seq)
		n.Button = c.Ntfy.SignButton(c.Room, n.To, which, c.Forward.Lease.ServerTime().Add(alerts.MaxAge))
	}
	return c.Ntfy.Notify(ctx, n)
}

// listenForButtons subscribes to the button presses of all users who can be paged.
func (c *caller) hear(ctx context.Context) {
	var people []bus.Handle
	for k, m := range c.people {
		if c.may(k) {
			people = append(people, m.Handle)
		}
	}
	slices.Sort(people)
	if c.Ntfy == nil || c.hears != nil && slices.Equal(people, c.hears) {
		return
	}
	c.deaf()
	ctx, c.deaf = context.WithCancel(ctx)
	c.hears = people
	go func() {
		for wait := time.Second; ctx.Err() == nil; wait = min(2*wait, again) { // retries use up the rate limit that pages need
			begun := time.Now()
			err := c.Ntfy.Listen(ctx, people, func(p ntfy.ButtonPress) {
				select {
				case c.pressed <- p:
				case <-ctx.Done():
				}
			})
			if time.Since(begun) >= time.Minute { // a connection may end at any time
				wait = time.Second
			} else if ctx.Err() == nil {
				c.Say("WARNING: acknowledgements from phones are not received now: %v", err)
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
func (c *caller) press(ctx context.Context, p ntfy.ButtonPress) {
	which, ok := c.Ntfy.VerifyButton(c.Room, p, c.Forward.Lease.ServerTime())
	if !ok || c.done[p] || len(c.state.Unacked()) == 0 {
		return
	}
	if err := c.ask(ctx); err != nil {
		time.AfterFunc(again, func() { // the user's rights are unknown: retry later
			select {
			case c.pressed <- p:
			case <-ctx.Done():
			}
		})
		return
	}
	c.done[p] = true
	if !c.mayNow(string(p.By)) {
		c.Say("WARNING: %s has pressed a button, but may not write in room %s now", p.By, c.Room)
		return
	}
	if c.state.Ack(which, string(p.By)) {
		c.calm = time.Time{} // update the notification at once, as confirmation
		c.room.Send(context.WithoutCancel(ctx), alerts.AckMessage(which, string(p.By)))
	}
}

// Ack acknowledges the alert with the sequence number which, or all unacknowledged alerts if which is empty.
func (t *Talk) Take(ctx context.Context, id bus.RoomID, which string) error {
	return t.inRoom(ctx, id, func(ctx context.Context, r *client.Room, _ *outages) error {
		ctx, cancel := t.Within(ctx, term.ChangeWithin)
		defer cancel()
		done := "Acknowledged alert #" + which
		if which == "" {
			done = "Acknowledged all alerts"
			next, _, err := r.Place(ctx, client.FromNow())
			if err != nil {
				return err
			}
			which = fmt.Sprintf("1-%d", next-1)
		}
		sending := r.Send(ctx, alerts.AckMessage(which, ""))
		if !t.Pretty() {
			return t.awaitAnswer(ctx, r, sending)
		}
		if _, err := sending.Wait(ctx); err != nil {
			return err
		}
		return t.Line("%s in room %s.", done, id)
	})
}
