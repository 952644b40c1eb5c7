package audit

import (
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
)

const (
	// The writer folds repeated entries into a summary. Of the equal entries within a foldWindow, it writes the first few
	// in full, plus the first from each of a few addresses. One summary entry reports the number of the rest. Otherwise a
	// client that repeats a request in a loop would push older entries out of the stream.
	foldWindow    = time.Minute
	maxUnfolded   = 16       // equal entries that are written in full
	maxFoldAddrs  = 8        // addresses whose first entry is written even beyond maxUnfolded
	maxFolds      = 16 << 10 // enough for all users of a large cluster to log in at one node
	sweepInterval = 5 * time.Second
)

// entryQuota is a token bucket limit on the audit entries that one instance writes for one actor. burst is the bucket
// size, and rate is in entries per second. Entries over the limit are only counted, in one summary entry per
// overQuotaWindow.
type entryQuota struct{ burst, rate float64 }

// overQuotaWindow is the period covered by one summary of an actor's over-quota entries. It is long because the summaries
// themselves are not rate limited.
const overQuotaWindow = time.Hour

// The per-actor rate limits of the two audit streams. Per actor and day, three instances together write at most 65,000
// entries to the main stream and 1,800 to the access stream, of up to 800 bytes each. One member thus needs a week to fill
// the former (384 MiB), and three months to fill the latter (128 MiB).
var (
	mainStreamQuota   = entryQuota{burst: 5000, rate: 0.25}
	accessStreamQuota = entryQuota{burst: 500, rate: 0.0065}
)

// nonAccessActions lists the actions that change nobody's access.
var nonAccessActions = []string{
	"room.set", "room.rekey", "room.grant", "room.blob.put", "room.blob.delete",
	"user.encryption_key", "connection.kick", "user.renew",
	"consumer.create", "consumer.update", "consumer.delete", "consumer.move", "queue.set", "queue.delete",
}

// changesAccess reports whether e records a change of access, and so must be copied to the access stream. That applies to
// the outcome of a change that took effect or may have. Attempts and repetitions without effect are not copied, so no
// member can fill that stream with requests.
func changesAccess(e bus.AuditEntry) bool {
	return e.Kind == bus.AuditOutcome && (e.Result == "ok" || e.Result == "unproven" || e.Result == "failed") &&
		!slices.Contains(nonAccessActions, e.Action)
}

// foldKey identifies a group of repeated audit entries that are summarized (folded) together. It omits the name of an
// unauthenticated caller, because anybody can invent names.
type foldKey struct {
	kind                bus.AuditKind
	action, actor, user string
	room                bus.RoomID
	result              string
	code                bus.Code
	detail              string // set for attempts only
	stream              string
}

// window returns the period over which entries with this key are collected into one summary. A key that has only an actor
// collects that actor's over-quota entries, and has a longer period.
func (k foldKey) window() time.Duration {
	if k.action == "" {
		return overQuotaWindow
	}
	return foldWindow
}

type foldedEntries struct {
	expires    time.Time
	written    int
	addrs      []string
	suppressed uint64
	lastEntry  bus.AuditEntry
}

// tokenBucket is the token bucket with an actor's remaining quota.
type tokenBucket struct {
	tokens    float64
	updatedAt time.Time
}

func (t *tokenBucket) refill(b entryQuota, now time.Time) {
	t.tokens = min(b.burst, t.tokens+b.rate*now.Sub(t.updatedAt).Seconds())
	t.updatedAt = now
}

// suppressLocked reports whether e should be counted instead of written, because it is a repetition or exceeds its actor's
// quota. A summary entry follows after a minute for repetitions, or after an hour for over-quota entries. The caller must
// hold a.mu.
func (w *Writer) suppressLocked(e bus.AuditEntry, now time.Time) bool {
	k := foldKey{kind: e.Kind, action: e.Action, actor: e.Actor, user: e.User, room: e.Room, result: e.Result, code: e.Code}
	repeats := false
	switch {
	case e.Code == bus.Unauthenticated:
		k.actor = ""
		k.user = ""
		repeats = true
	case e.Kind == bus.AuditAttempt:
		k.detail = e.Detail
		k.stream = e.Stream // Detail may have only the beginning of a long name
		repeats = true
	case e.Kind == bus.AuditOutcome: // effective changes are written in full, except in the stream of access changes, which nobody may fill
		if e.Action == bus.AuditShareAdd || e.Action == bus.AuditShareRemove { // only the detail tells one share from another
			k.detail = e.Detail
		}
		repeats = e.Result == "already" || e.Result == "refused" || w.accessWriter == nil
	case e.Kind == bus.AuditConnect && e.Result == "allow": // logins to one account must not hide those to another
		k.detail = e.Detail
		repeats = true
	case e.Kind == bus.AuditConnect, e.Kind == bus.AuditDenial:
		repeats = true
	}
	if repeats {
		f := w.foldLocked(k, now)
		if f == nil {
			if e.Kind == bus.AuditAttempt || e.Kind == bus.AuditOutcome {
				return false
			}
			w.dropLocked(1, now)
			return true
		}
		f.lastEntry = e
		newAddr := len(f.addrs) < maxFoldAddrs && !slices.Contains(f.addrs, e.From)
		if newAddr {
			f.addrs = append(f.addrs, e.From)
		}
		if f.written >= maxUnfolded && !newAddr {
			f.suppressed++
			return true
		}
		f.written++
	}
	if w.isQuotaExempt(k.actor) || w.takeQuotaLocked(k.actor, now) {
		return false
	}
	f := w.foldLocked(foldKey{actor: k.actor}, now)
	if f == nil {
		return false
	}
	f.lastEntry = e
	f.suppressed++
	return true
}

// foldLocked returns the counter of repeated entries for k, creating it if needed. It returns nil if there are already
// maxFolds counters. The caller must hold a.mu.
func (w *Writer) foldLocked(k foldKey, now time.Time) *foldedEntries {
	f := w.folds[k]
	if f != nil && !now.Before(f.expires) {
		w.flushFoldLocked(k, f, now)
		f = nil
	}
	if f != nil {
		return f
	}
	if len(w.folds) >= maxFolds && now.Sub(w.lastSweep) >= time.Second { // a sweep for each entry would take all processor time
		w.sweepLocked(now, false)
	}
	if len(w.folds) >= maxFolds {
		return nil
	}
	f = &foldedEntries{expires: now.Add(k.window())}
	w.folds[k] = f
	return f
}

func (w *Writer) quota() entryQuota {
	if w.accessWriter == nil {
		return accessStreamQuota
	}
	return mainStreamQuota
}

// takeQuotaLocked charges one entry to an actor's quota, and reports whether the
// quota allows it. The caller holds mu.
func (w *Writer) takeQuotaLocked(actor string, now time.Time) bool {
	bucket := w.quotas[actor]
	if bucket == nil {
		if len(w.quotas) >= maxFolds {
			return true // with so many actors at once no single one can fill the stream
		}
		bucket = &tokenBucket{w.quota().burst, now}
		w.quotas[actor] = bucket
	}
	if bucket.refill(w.quota(), now); bucket.tokens < 1 {
		return false
	}
	bucket.tokens--
	return true
}

// flushFoldLocked removes the counter f of repeated entries, and queues a summary entry if any were suppressed. The caller
// must hold a.mu.
func (w *Writer) flushFoldLocked(k foldKey, f *foldedEntries, now time.Time) {
	delete(w.folds, k)
	if f.suppressed == 0 {
		return
	}
	e := f.lastEntry
	e.Detail = fmt.Sprintf("%d more like this within %s", f.suppressed, k.window())
	if k.action == "" {
		e.Detail = fmt.Sprintf("%d more of this actor, of any kind, within %s", f.suppressed, k.window())
	}
	if w.queuedNotes == maxQueued {
		w.dropLocked(f.suppressed, now)
		return
	}
	w.noteLocked(e, now)
}

// sweepLocked flushes the counters of repeated entries whose window has ended, or every counter if all is true. It also
// forgets actors whose quota has refilled completely. The caller must hold a.mu.
func (w *Writer) sweepLocked(now time.Time, all bool) {
	w.lastSweep = now
	for actor, bucket := range w.quotas {
		if bucket.refill(w.quota(), now); bucket.tokens == w.quota().burst {
			delete(w.quotas, actor)
		}
	}
	for k, f := range w.folds {
		if all || !now.Before(f.expires) {
			w.flushFoldLocked(k, f, now)
		}
	}
}

// isQuotaExempt reports whether the entries of actor are written however many there are.
func (w *Writer) isQuotaExempt(actor string) bool {
	if actor == "" || actor == "direct" {
		return true
	}
	return w.cfg.Admin != nil && w.cfg.Admin(actor)
}
