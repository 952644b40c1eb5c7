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
	// again is the pause before another attempt if nobody could be called, and the longest one
	// if no buttons are heard.
	again = 10 * time.Second
	// calm is the pause after a silent change of one notification. ntfy takes 60 requests at
	// once, and then one in 5 s: those that ring must not have to wait.
	calm = 5 * time.Second
	// later is the pause after a silent change that has failed.
	later = time.Minute
	// quiet is the time without a message after which a room counts as read.
	quiet = 3 * time.Second
	// askMembers limits the question who may be called now.
	askMembers = 3 * time.Second
)

// Calling calls people for the alerts of a room, until somebody has them.
type Calling struct {
	Shared
	Steps []bus.RoomID  // whose members are called, one room after the other, and again from the first
	Wait  time.Duration // until the next step
	Ntfy  *ntfy.Server  // nil: Forward runs for each person, and nobody can press a button
}

// Call calls people, while this process holds the forward.
func (t *Talk) Call(ctx context.Context, c Calling) error {
	return t.hold(ctx, c.Shared, func(ctx context.Context, r *client.Room, next uint64, at time.Time) error {
		return (&caller{
			Console: t.Console, API: t.API, Calling: c, room: r, pressed: make(chan ntfy.Press, 100),
			state: alerts.State{Caller: t.API.Key(), Name: c.Name}, duty: map[bus.RoomID][]bus.Handle{}, shown: map[string]string{}, done: map[ntfy.Press]bool{},
			requests: make(chan []bus.AccessRequestInfo), told: map[string]bool{}, owners: map[bus.RoomID][]string{},
		}).run(ctx, next, at)
	})
}

// caller is one run of Call. Only one goroutine uses it.
type caller struct {
	*term.Console
	API *client.Client
	Calling
	room  *client.Room
	state alerts.State

	requests chan []bus.AccessRequestInfo // for access to the rooms of the caller, as of now
	told     map[string]bool              // what this process has said about them
	owners   map[bus.RoomID][]string      // who is called for them, as last known

	people   map[bus.UserKey]bus.MemberInfo // of the room, former ones too, as last known
	duty     map[bus.RoomID][]bus.Handle    // who is called at each step, as last known
	asked    strangers
	shown    map[string]string // what the notification of a person says, as far as this process knows
	retry    time.Time         // nobody could be called before
	last     alerts.Call       // the newest step of this process
	missed   []string          // who could not be reached then
	missedAt time.Time
	calm     time.Time // no silent changes before
	pressed  chan ntfy.Press
	done     map[ntfy.Press]bool // whose answer is known: the server repeats what was pressed today
	hears    []bus.Handle        // whose buttons are heard
	deaf     func()              // ends that
}

func (c *caller) run(ctx context.Context, next uint64, at time.Time) error {
	if err := c.ask(ctx); err != nil { // otherwise it could call for what somebody has
		return err
	}
	end, _, err := c.room.Place(ctx, client.FromNow())
	if err != nil {
		return err
	}
	come := make(chan client.Message, 4096)
	hearing, err := c.room.Subscribe(ctx, client.Hear{From: client.FromPlace(next, at), OnStall: c.Forward.Hold.Trouble, OnGap: func(g client.Gap) {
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
		if next < end { // what the room knows about them is not known yet
			requests = nil
		}
		select {
		case all := <-requests:
			c.tellRequests(ctx, all)
		case m := <-come:
			c.state.Hear(m, c.who(ctx, m.Sender))
			if alerts.Takes(m.Topic) {
				c.calm = time.Time{} // the others need not get up
			}
			if next, at = m.Next, m.Time; len(come) > 0 || next < end { // nobody is called before all that was said is known: somebody may have it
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
		if len(c.state.Open()) > 0 || len(c.state.Told()) == 0 { // another process needs what is open, and who has to hear that it is over
			c.Forward.Hold.Done(c.state.Place(next, at))
		}
	}
}

// ask learns who is in the room, and who is called at each step.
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

// onDuty returns those members of a room who are there for a shift, or without one all of
// them. Only people who may write in the room of the alerts are called.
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

// may reports whether somebody may be called, and may say that they have an alert.
func (c *caller) may(k bus.UserKey) bool {
	m := c.people[k]
	return m.Status == bus.Present && m.UserStatus == bus.Active && !m.Expired && m.Hook == "" && m.Role.MayPublish() && k != c.state.Caller
}

func (c *caller) mayNow(handle string) bool {
	for k, m := range c.people {
		if string(m.Handle) == handle && c.may(k) {
			return true
		}
	}
	return false
}

// who returns the sender of a message.
func (c *caller) who(ctx context.Context, k bus.UserKey) bus.MemberInfo {
	if _, known := c.people[k]; !known && c.asked.due(k, time.Now(), calm) {
		if err := c.ask(ctx); err != nil {
			c.Say("WARNING: who is in room %s is not known now: %v", c.Room, err)
		}
	}
	return c.people[k]
}

// work does what is due, and returns how long nothing else is. All alerts share one
// notification: a hundred would hide the one that matters, and exceed the limits of a server.
func (c *caller) work(ctx context.Context) time.Duration {
	c.hear(ctx)
	now, wait := c.Forward.Hold.Time(), time.Minute
	c.state.Forget(now)
	call, due := c.state.Next(now, c.Wait)
	switch missed := c.missedAt.Add(again); {
	case call.Step == 0:
		c.missed = nil
	case due && !now.Before(c.retry):
		c.call(ctx, call)
		return 0
	case len(c.missed) > 0 && !now.Before(missed):
		_ = c.ask(ctx) // without a quorum the last answer counts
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

// tell changes the notifications that say something old, without a ring: these people need not
// do anything, or less. It returns how long nothing is to tell.
func (c *caller) tell(ctx context.Context, now time.Time) time.Duration {
	var old []string
	for _, h := range c.state.Told() {
		if c.shown[h] != c.state.Says() {
			old = append(old, h)
		} else if len(c.state.Open()) == 0 {
			c.state.Settled(h)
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

// call makes one step. A step without anybody takes no time.
func (c *caller) call(ctx context.Context, call alerts.Call) {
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
	if !c.ring(ctx, who) && ctx.Err() == nil { // the next step follows soon
		c.missed, c.retry = nil, c.Forward.Hold.Time().Add(again)
		call.Since = c.retry.Add(-c.Wait)
		c.state.Called(call, nil)
	}
}

// ring calls people for the newest step, and reports whether somebody was reached.
func (c *caller) ring(ctx context.Context, who []string) bool {
	reached, why := c.reach(ctx, who, true)
	if ctx.Err() != nil {
		return false
	}
	if len(who) == 0 {
		why = errors.New("nobody is on duty")
	}
	c.Forward.Hold.Trouble(why)
	c.missed = slices.DeleteFunc(slices.Clone(who), func(h string) bool { return slices.Contains(reached, h) || !c.mayNow(h) })
	c.missedAt = c.Forward.Hold.Time()
	if len(c.missed) > 0 || len(who) == 0 {
		c.Say("WARNING: %s could not be paged: %v", cmp.Or(strings.Join(c.missed, ", "), "somebody"), why)
	}
	if len(reached) == 0 {
		return false
	}
	c.Say("paged %s", strings.Join(reached, ", "))
	c.state.Called(c.last, reached)
	c.room.Send(context.WithoutCancel(ctx), c.state.Message(c.last, reached)) // without a quorum it stays under way, and the calls go on
	return true
}

// reach shows people the newest state, all at the same time, and rings if they are called.
// Whoever may not write in the room any more learns nothing.
func (c *caller) reach(ctx context.Context, who []string, rings bool) (reached []string, why error) {
	if c.Forward.Hold.Sure(ctx); ctx.Err() != nil { // it was frozen, and another process calls
		return nil, ctx.Err()
	}
	if !rings { // ring comes after that question
		_ = c.ask(ctx)
	}
	who = slices.DeleteFunc(slices.Clone(who), func(h string) bool {
		if c.mayNow(h) {
			return false
		}
		c.state.Settled(h)
		return true
	})
	says, errs := c.state.Says(), make([]error, len(who))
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
	waiting := c.state.Waiting()
	if c.Ntfy == nil {
		return c.Forward.Once(ctx, client.Message{Room: c.Room, Topic: "alert", Sender: c.state.Caller, Data: []byte(says)}, string(c.people[c.state.Caller].Handle),
			"UNIBUS_TO="+who, "UNIBUS_OPEN="+strconv.Itoa(len(waiting)), "UNIBUS_RINGS="+strconv.FormatBool(rings))
	}
	n := ntfy.Note{To: bus.Handle(who), Name: string(c.Room), Title: fmt.Sprintf("%s: %d open", c.Room, len(waiting)), Text: says, Rings: rings}
	if len(waiting) > 0 {
		which := fmt.Sprintf("%d-%d", waiting[0].Seq, waiting[len(waiting)-1].Seq)
		n.Button = c.Ntfy.Sign(c.Room, n.To, which, c.Forward.Hold.Time().Add(alerts.Lasts))
	}
	return c.Ntfy.Notify(ctx, n)
}

// hear listens to the buttons of all who may be called.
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
		for wait := time.Second; ctx.Err() == nil; wait = min(2*wait, again) { // each attempt is a request less for those that ring
			begun := time.Now()
			err := c.Ntfy.Listen(ctx, people, func(p ntfy.Press) {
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

// press stores that a person has alerts, if they may say so themselves at this moment. A
// second press finds nothing that nobody has.
func (c *caller) press(ctx context.Context, p ntfy.Press) {
	which, ok := c.Ntfy.Said(c.Room, p, c.Forward.Hold.Time())
	if !ok || c.done[p] || len(c.state.Waiting()) == 0 {
		return
	}
	if err := c.ask(ctx); err != nil {
		time.AfterFunc(again, func() { // nobody knows now whether they may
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
	if c.state.Take(which, string(p.By)) {
		c.calm = time.Time{} // the change is the sign that it counts
		c.room.Send(context.WithoutCancel(ctx), alerts.Has(which, string(p.By)))
	}
}

// Take tells a room that the caller has an alert: which is the sequence of its message. Without
// it, they take all that nobody has.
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
		sending := r.Send(ctx, alerts.Has(which, ""))
		if !t.Pretty() {
			return t.awaitAnswer(ctx, r, sending)
		}
		if _, err := sending.Wait(ctx); err != nil {
			return err
		}
		return t.Line("%s in room %s.", done, id)
	})
}
