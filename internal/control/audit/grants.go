package audit

import (
	"encoding/json"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
)

// This file makes sure that a change that gives access has its own entries, by rejecting it if there is no room for them.

// OverQuotaError is the cause of the bus.Unavailable error for a user who has used up their share of the audit log.
type OverQuotaError struct{ RetryAfter time.Duration }

func (*OverQuotaError) Error() string { return "you have made too many access changes" }

// checkRoomForOutcome returns an error unless the access stream will take the outcome of attempt.
func (w *Writer) checkRoomForOutcome(attempt bus.AuditEntry, now time.Time) error {
	// A key rotation also locks out the old key, and has a low daily limit of its own.
	if slices.Contains(routineActions, attempt.Action) || isNeutral(attempt.Action) || attempt.Action == "user.rotate" {
		return nil
	}

	w.accessWriter.mu.Lock()
	defer w.accessWriter.mu.Unlock()
	if w.accessWriter.queuedAsync >= maxQueued {
		return bus.E(bus.Unavailable, "too many entries wait for the log of access changes; nothing was recorded")
	}
	return w.accessWriter.checkGrantQuotaLocked(attempt.Actor, now)
}

// checkGrantQuotaLocked returns an error that wraps an *OverQuotaError if actor has no quota left, not even the reserve.
// The caller must hold w.mu.
func (w *Writer) checkGrantQuotaLocked(actor string, now time.Time) error {
	bucket := w.bucketLocked(actor, now)
	isService := !strings.HasPrefix(actor, "U") // the actor isn't a user's key
	if bucket == nil || bucket.tokens >= 1 || isService {
		return nil
	}

	wait := time.Duration((1-bucket.tokens)/w.quota().rate+1) * time.Second
	return bus.E(bus.Unavailable, "nothing was changed: %w, and each needs its own entry in the audit log", &OverQuotaError{wait}).
		WithHint("try again in %s, or ask an admin to raise your quota with `unibusctl user set USER --quota N`. You can still remove access", wait.String())
}

// admitLocked decides what Record does with e. It returns false for an entry that is only counted, and an error for a
// change that must not be made. The caller must hold w.mu.
func (w *Writer) admitLocked(e bus.AuditEntry, now time.Time) (mustWrite bool, err error) {
	if !isGrantAttempt(e) {
		// While writes are failing, queue even repeats, so that their callers get the error.
		return w.failing || !w.suppressLocked(e, now), nil
	}

	if err := w.checkGrantQuotaLocked(e.Actor, now); err != nil {
		return false, err
	}
	if !w.failing && w.foldRepeatedAttemptLocked(e, now) {
		return false, nil
	}
	w.chargeLocked(e, now)
	return true, nil
}

func attemptKey(e bus.AuditEntry) repeatKey {
	return repeatKey{kind: e.Kind, action: e.Action, actor: e.Actor, user: e.User, room: e.Room, account: e.Account, detail: e.Detail}
}

// foldRepeatedAttemptLocked counts attempt and returns true if the log already has the same attempt many times from
// this minute. That is a client in a loop, which mostly changes nothing. If it does, the outcome is still written. The
// caller must hold w.mu.
func (w *Writer) foldRepeatedAttemptLocked(attempt bus.AuditEntry, now time.Time) bool {
	counter := w.counterLocked(attemptKey(attempt), now)
	if counter == nil || counter.written < maxFullRepeats || !slices.Contains(counter.addrs, attempt.From) {
		return false
	}
	counter.lastEntry = attempt
	counter.suppressed++
	return true
}

// countStoredAttempt notes that a quorum has stored attempt. Only such attempts can stand for their repeats.
func (w *Writer) countStoredAttempt(attempt bus.AuditEntry) {
	w.mu.Lock()
	defer w.mu.Unlock()
	counter := w.repeatCounters[attemptKey(attempt)]
	if counter == nil {
		return
	}
	counter.written++
	if len(counter.addrs) < maxRepeatAddrs && !slices.Contains(counter.addrs, attempt.From) {
		counter.addrs = append(counter.addrs, attempt.From)
	}
}

// chargeLocked takes the cost of e from its actor's quota, even if that leaves a debt. The caller must hold w.mu.
func (w *Writer) chargeLocked(e bus.AuditEntry, now time.Time) {
	bucket := w.bucketLocked(e.Actor, now)
	if bucket == nil {
		return
	}

	factor := 1
	if w.cfg.QuotaFactor != nil {
		factor = max(factor, w.cfg.QuotaFactor(e.Actor))
	}
	bucket.tokens -= quotaCost(e) / float64(factor)
}

// quotaCost returns how many entries e counts as: one for each usualEntrySize bytes, and at least one.
func quotaCost(e bus.AuditEntry) float64 {
	encoded, _ := json.Marshal(e) // never fails: sanitizeEntry has made texts and time representable
	return max(1, float64(len(encoded))/usualEntrySize)
}
