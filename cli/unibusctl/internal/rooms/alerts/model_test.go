package alerts

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"
	"time"
)

// modelAlert is what the guide says about one firing alert. It shares no code with State.
type modelAlert struct {
	start         int       // minute of its startsAt
	firstSeq      int       // of the message with which this outage began
	quietUntil    time.Time // end of an acknowledgement or snooze
	ackedAt       time.Time // zero: snoozed, or neither
	isRepeated    bool      // it was reported after the acknowledgement
	isSingleEvent bool
}

func (m modelAlert) status(now time.Time) Status {
	switch {
	case m.ackedAt.IsZero() && now.Before(m.quietUntil):
		return Snoozed
	case m.ackedAt.IsZero():
		return Firing
	case now.Before(m.quietUntil), !m.isRepeated && now.Sub(m.ackedAt) < 24*time.Hour:
		return Acknowledged
	}
	return Firing
}

// modelRun drives a room and the model with the same random steps.
type modelRun struct {
	*testRoom
	random  *rand.Rand
	model   map[string]*modelAlert // by name
	told    map[string]bool        // the open alerts, according to the events alone
	delayed func()                 // an action that was chosen earlier, as on an old notification
}

// After any sequence of reports, actions and pauses, the open alerts are those of the model. Each of them is acknowledged,
// snoozed or due, none begins or ends without an event, and a standby that replays from the cursor agrees.
func TestEveryFiringAlertIsHandledOrDue(t *testing.T) {
	if testing.Short() {
		t.Skip("exhaustive")
	}

	for seed := range uint64(40) {
		r := &modelRun{
			testRoom: newTestRoom(t), random: rand.New(rand.NewPCG(seed, 1)), model: map[string]*modelAlert{}, told: map[string]bool{},
		}
		for step := range 80 {
			r.step()
			if err := r.check(step%8 == 7); err != nil {
				t.Fatalf("seed %d, step %d: %v", seed, step, err)
			}
		}
	}
}

func (r *modelRun) step() {
	name := string(rune('a' + r.random.IntN(4)))
	r.pass(time.Second)
	m, minute := r.model[name], int(r.clock.Sub(testStart)/time.Minute)
	switch n := r.random.IntN(12); {
	case n < 2 && m != nil: // a reminder
		m.isRepeated = true
		r.note(r.report(m.start, name))
	case n < 4 && (m == nil || minute > m.start): // an outage, perhaps after a silence
		r.model[name] = &modelAlert{start: minute, firstSeq: len(r.stored) + 1}
		r.note(r.report(minute, name))
	case n == 4 && m != nil:
		delete(r.model, name)
		r.note(r.report(m.start, name+"!"))
	case n == 5:
		name = fmt.Sprintf("job %d failed", len(r.stored))
		r.model[name] = &modelAlert{firstSeq: len(r.stored) + 1, isSingleEvent: true}
		r.note(r.say(bob, "alert", name))
	case n == 6:
		r.chooseAction()()
	case n == 7:
		if r.delayed != nil {
			r.delayed()
		}
		r.delayed = r.chooseAction()
	case n == 8: // a hook tries to acknowledge
		r.note(r.publish(alertmanagerKey, r.Messages(Action{Verb: Ack}, r.Open())...))
	default:
		r.pass([]time.Duration{time.Minute, 20 * time.Minute, 3 * time.Hour, 22 * time.Hour}[r.random.IntN(4)])
	}
}

// chooseAction chooses an action for some of the open alerts, and returns the function that publishes it.
func (r *modelRun) chooseAction() func() {
	act := Action{Verb: []Verb{Ack, Ack, Snooze, Unack, Resolve}[r.random.IntN(5)], For: time.Duration(1+r.random.IntN(300)) * time.Minute}
	chosen := slices.DeleteFunc(r.Open(), func(Alert) bool { return r.random.IntN(2) == 0 })
	messages, seen := r.Messages(act, chosen), len(r.stored)
	return func() {
		for _, a := range chosen {
			m := r.model[a.Name]
			if m == nil || m.firstSeq > seen {
				continue
			}
			m.ackedAt, m.quietUntil, m.isRepeated = time.Time{}, time.Time{}, false
			switch act.Verb {
			case Ack:
				m.ackedAt, m.quietUntil = r.clock, r.clock.Add(act.For)
			case Snooze:
				m.quietUntil = r.clock.Add(act.For)
			case Resolve:
				delete(r.model, a.Name)
			case Unack:
			}
		}
		r.note(r.publish(bob, messages...))
	}
}

// pass lets time pass. Like a pager, it calls Expire only when NextChange says so.
func (r *modelRun) pass(d time.Duration) {
	r.clock = r.clock.Add(d)
	if next := r.NextChange(); !next.IsZero() && !r.clock.Before(next) {
		r.note(r.Expire(r.clock))
	}
	maps.DeleteFunc(r.model, func(_ string, m *modelAlert) bool {
		return m.isSingleEvent && !m.ackedAt.IsZero() && !r.clock.Before(m.quietUntil)
	})
}

func (r *modelRun) note(events []Event) {
	for _, e := range events {
		switch e.Kind {
		case Fired:
			r.told[e.Alert.Name] = true
		case Resolved, Closed:
			delete(r.told, e.Alert.Name)
		}
	}
}

func (r *modelRun) check(withReplay bool) error {
	want := map[string]Status{}
	for name, m := range r.model {
		want[name] = m.status(r.clock)
	}
	if got, want := slices.Sorted(maps.Keys(r.told)), slices.Sorted(maps.Keys(want)); !slices.Equal(got, want) {
		return fmt.Errorf("by the events %q are open, want %q", got, want)
	}
	states := map[string]*State{"the state": &r.State}
	if withReplay {
		next, _ := r.Cursor(uint64(len(r.stored)+1), r.clock)
		states[fmt.Sprintf("a replay from %d", next)] = r.replay(next)
	}
	for what, s := range states {
		got, unacked := map[string]Status{}, s.Unacked()
		for _, a := range s.Open() {
			got[a.Name] = a.Status(r.clock)
			isDue := !a.DueAt().IsZero() && !a.DueAt().After(r.clock) && a.ShouldPage(DefaultThreshold)
			isListed := slices.ContainsFunc(unacked, func(b Alert) bool { return b.ID() == a.ID() })
			if isFiring := want[a.Name] == Firing; isDue != isFiring || isListed != isFiring {
				return fmt.Errorf("%s: %s should be %q, and is due: %t, unacknowledged: %t", what, a.Name, want[a.Name], isDue, isListed)
			}
		}
		if !maps.Equal(got, want) {
			return fmt.Errorf("%s has %v, want %v", what, got, want)
		}
	}
	return nil
}
