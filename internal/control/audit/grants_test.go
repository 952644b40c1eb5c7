package audit

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"unibus.internal/bus"
)

// idleWriter is a Writer that doesn't run, so that a test can count what it queues.
type idleWriter struct {
	*Writer
	now time.Time
}

func newIdleWriter() *idleWriter {
	w := &idleWriter{now: time.Date(2026, 11, 25, 12, 0, 0, 0, time.UTC)}
	w.Writer = NewWriter(Config{
		Instance: "membership-n1", Now: func() time.Time { return w.now }, Admin: func(who string) bool { return who == "UADMIN" },
	})
	w.configErr, w.accessWriter.configErr = nil, nil
	return w
}

// change records a change with that result, and returns how many entries it has added to both streams together.
func (w *idleWriter) change(actor, action, result string) (entries int, err error) {
	return w.changeWith(bus.AuditEntry{Action: action, Actor: actor, User: "UBOB", Result: result})
}

// changeWith is like change, for the change that has this outcome.
func (w *idleWriter) changeWith(outcome bus.AuditEntry) (entries int, err error) {
	e := outcome
	e.Kind, e.Result, e.Detail = bus.AuditAttempt, "", ""
	if isGrantAttempt(e) {
		if err := w.checkRoomForOutcome(e, w.now); err != nil {
			return 0, err
		}
	}
	mustWrite, err := w.admitLocked(e, w.now)
	if err != nil {
		return 0, err
	}
	if mustWrite {
		entries++
	}

	outcome.Kind = bus.AuditOutcome
	w.RecordAsync(outcome)
	entries += len(w.queue) + len(w.accessWriter.queue)
	w.queue, w.queuedAsync, w.accessWriter.queue, w.accessWriter.queuedAsync = nil, 0, nil, 0
	return entries, nil
}

// A change that gives access has an attempt and an outcome in both streams, however often it is repeated, or it is rejected.
// Other entries don't use up its share, and removing access still works and is recorded.
func TestGrantIsRecordedOrRejected(t *testing.T) {
	w := newIdleWriter()
	for range 20_000 {
		for _, action := range []string{"room.blob.put", "stream.update", "queue.retry"} {
			if _, err := w.change("UMEMBER", action, "ok"); err != nil {
				t.Fatalf("%s: %v", action, err)
			}
		}
	}

	granted := 0
	var rejection *OverQuotaError
	for rejection == nil && granted < 10_000 {
		entries, err := w.change("UMEMBER", "room.member.set", "ok")
		if errors.As(err, &rejection) {
			break
		}
		if entries != 3 || err != nil {
			t.Fatalf("grant %d has %d entries: %v", granted, entries, err)
		}
		granted++
	}
	if granted != 1250 {
		t.Fatalf("%d grants after a flood of other entries", granted)
	}

	w.now = w.now.Add(rejection.RetryAfter)
	if entries, err := w.change("UMEMBER", "room.member.set", "ok"); entries != 3 || err != nil {
		t.Errorf("after %s: %d entries, %v", rejection.RetryAfter, entries, err)
	}
	if entries, err := w.change("UMEMBER", "room.member.remove", "ok"); entries < 2 || err != nil {
		t.Errorf("a removal over the quota: %d entries, %v", entries, err)
	}
	for _, actor := range []string{"UADMIN", "direct", "reconciler"} {
		for i := range 10_000 {
			if entries, err := w.change(actor, "token.create", "ok"); entries != 3 || err != nil {
				t.Fatalf("change %d of %s has %d entries: %v", i, actor, entries, err)
			}
		}
	}
}

// One member can fill the largest room at once, and then adds about 560 entries a day to the access stream.
func TestGrantsCannotFillTheAccessStream(t *testing.T) {
	w := newIdleWriter()
	countGrants := func(tries int, interval time.Duration) (granted int) {
		for range tries {
			w.now = w.now.Add(interval)
			if _, err := w.change("UMEMBER", "room.member.set", "ok"); err == nil {
				granted++
			}
		}
		return granted
	}
	if atOnce, perDay := countGrants(5000, 0), countGrants(14_400, 6*time.Second); atOnce != 2500 || perDay != 561 {
		t.Errorf("%d grants at once and %d in a day", atOnce, perDay)
	}

	w.cfg.QuotaFactor = func(string) int { return 4 }
	w.accessWriter.cfg = w.cfg
	if perDay := countGrants(14_400, 6*time.Second); perDay < 4*560 || perDay > 4*562 {
		t.Errorf("%d grants in a day with four times the quota", perDay)
	}
}

// A flood that fills the queue doesn't cost a grant its outcome. While the access stream takes nothing, grants stop.
func TestGrantOutcomeSurvivesAFullQueue(t *testing.T) {
	w := newIdleWriter()
	for i := range maxQueued + 1 {
		w.RecordAsync(bus.AuditEntry{Kind: bus.AuditOutcome, Action: "room.blob.put", Result: "ok", Detail: fmt.Sprint(i)})
	}
	for range maxQueued {
		w.RecordAsync(bus.AuditEntry{Kind: bus.AuditOutcome, Action: "user.add", Actor: "UADMIN", Result: "ok"})
	}
	if w.Dropped() != 1 || w.accessWriter.queuedAsync != maxQueued {
		t.Errorf("%d dropped, %d access changes queued", w.Dropped(), w.accessWriter.queuedAsync)
	}

	err := w.Record(t.Context(), bus.AuditEntry{Kind: bus.AuditAttempt, Action: "user.add", Actor: "UADMIN"})
	if bus.CodeOf(err) != bus.Unavailable || w.queuedSync != 0 || w.failing {
		t.Errorf("a grant whose outcome has no room: %v", err)
	}
}

// Repeats of an attempt are only counted once the log has it, and their outcomes are still written.
func TestRepeatedGrantIsFoldedOnlyOnceStored(t *testing.T) {
	w := newIdleWriter()
	for i := range 2 * maxFullRepeats {
		if entries, err := w.change("UMEMBER", "room.member.set", "ok"); entries != 3 || err != nil {
			t.Fatalf("unconfirmed attempt %d: %d entries, %v", i, entries, err)
		}
	}
	for range maxFullRepeats {
		w.countStoredAttempt(bus.AuditEntry{Kind: bus.AuditAttempt, Action: "room.member.set", Actor: "UMEMBER", User: "UBOB"})
	}
	if entries, err := w.change("UMEMBER", "room.member.set", "ok"); entries != 2 || err != nil {
		t.Errorf("a repeat that took effect: %d entries, %v", entries, err)
	}
}
