package audit

import (
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
)

const (
	// The writer aggregates repeated entries. Of equal entries within a foldWindow it writes the first few, and the
	// first from each of a few addresses. A summary entry counts the rest. Otherwise a client that repeats a request in
	// a loop would push older entries out of the stream.
	foldWindow    = time.Minute
	maxUnfolded   = 16 // equal entries that are written in full
	maxFoldAddrs  = 8  // addresses whose first entry is written even beyond maxUnfolded
	maxFolds      = 4096
	sweepInterval = 5 * time.Second
)

// entryQuota is the rate limit for the entries that one instance writes for one actor: burst at once, and rate per second
// on average. One summary entry per overQuotaWindow counts the rest.
type entryQuota struct{ burst, rate float64 }

// overQuotaWindow is long, because summary entries do not count toward the quota.
const overQuotaWindow = time.Hour

// Three instances together write at most 65,000 entries a day and actor into the
// first stream, and 1,800 into the second, of up to 800 bytes each. So one member
// needs a week to fill 384 MiB, and three months to fill 128 MiB.
var (
	mainStreamQuota   = entryQuota{5000, 0.25}
	accessStreamQuota = entryQuota{500, 0.0065}
)

// nonAccessActions lists the actions that change nobody's access.
var nonAccessActions = []string{
	"room.set", "room.rekey", "room.grant", "room.blob.put", "room.blob.delete",
	"user.encryption_key", "connection.kick", "user.renew",
	"consumer.create", "consumer.update", "consumer.delete", "consumer.move",
}

// changesAccess reports whether the stream of access changes gets a copy of an entry:
// the outcome of a change that had, or may have had, an effect. Attempts and
// repetitions are not copied, so no member can fill that stream with requests.
func changesAccess(e bus.AuditEntry) bool {
	return e.Kind == bus.AuditOutcome && (e.Result == "ok" || e.Result == "unproven" || e.Result == "failed") &&
		!slices.Contains(nonAccessActions, e.Action)
}

// foldKey is equal for entries that are folded together. It omits the name of an
// unauthenticated caller, because anybody can invent names.
type foldKey struct {
	kind                bus.AuditKind
	action, actor, user string
	room                bus.RoomID
	result              string
	code                bus.Code
	detail              string // set for attempts only
}

// window returns how long entries are folded. A key with nothing but an actor folds the
// entries beyond the actor's quota.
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

func (l *tokenBucket) refill(b entryQuota, now time.Time) {
	l.tokens = min(b.burst, l.tokens+b.rate*now.Sub(l.updatedAt).Seconds())
	l.updatedAt = now
}

// suppressLocked reports whether an entry is only counted. If it is, a summary entry
// follows after a minute, or after an hour for entries beyond the quota. The caller
// holds mu.
func (a *Writer) suppressLocked(e bus.AuditEntry, now time.Time) bool {
	k := foldKey{kind: e.Kind, action: e.Action, actor: e.Actor, user: e.User, room: e.Room, result: e.Result, code: e.Code}
	repeats := false
	switch {
	case e.Code == bus.Unauthenticated:
		k.actor, k.user, repeats = "", "", true
	case e.Kind == bus.AuditAttempt:
		k.detail, repeats = e.Detail, true
	case e.Kind == bus.AuditOutcome: // effective changes are written in full, except in the stream of access changes, which nobody may fill
		repeats = e.Result == "already" || e.Result == "refused" || a.accessWriter == nil
	case e.Kind == bus.AuditConnect, e.Kind == bus.AuditDenial:
		repeats = true
	}
	if repeats {
		f := a.foldLocked(k, now)
		if f == nil {
			if e.Kind == bus.AuditAttempt || e.Kind == bus.AuditOutcome {
				return false
			}
			a.dropLocked(1, now)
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
	if k.actor == "" || k.actor == "direct" || a.cfg.Admin != nil && a.cfg.Admin(k.actor) || a.takeQuotaLocked(k.actor, now) {
		return false
	}
	f := a.foldLocked(foldKey{actor: k.actor}, now)
	if f == nil {
		return false
	}
	f.lastEntry = e
	f.suppressed++
	return true
}

// foldLocked returns the fold of a key, or nil if there are too many folds. The
// caller holds mu.
func (a *Writer) foldLocked(k foldKey, now time.Time) *foldedEntries {
	f := a.folds[k]
	if f != nil && !now.Before(f.expires) {
		a.flushFoldLocked(k, f, now)
		f = nil
	}
	if f != nil {
		return f
	}
	if len(a.folds) >= maxFolds && now.Sub(a.lastSweep) >= time.Second { // a sweep for each entry would take all processor time
		a.sweepLocked(now, false)
	}
	if len(a.folds) >= maxFolds {
		return nil
	}
	f = &foldedEntries{expires: now.Add(k.window())}
	a.folds[k] = f
	return f
}

func (a *Writer) quota() entryQuota {
	if a.accessWriter == nil {
		return accessStreamQuota
	}
	return mainStreamQuota
}

// takeQuotaLocked charges one entry to an actor's quota, and reports whether the
// quota allows it. The caller holds mu.
func (a *Writer) takeQuotaLocked(actor string, now time.Time) bool {
	l := a.quotas[actor]
	if l == nil {
		if len(a.quotas) >= maxFolds {
			return true // with so many actors at once no single one can fill the stream
		}
		l = &tokenBucket{a.quota().burst, now}
		a.quotas[actor] = l
	}
	if l.refill(a.quota(), now); l.tokens < 1 {
		return false
	}
	l.tokens--
	return true
}

// flushFoldLocked ends a fold and writes its summary entry. The caller holds mu.
func (a *Writer) flushFoldLocked(k foldKey, f *foldedEntries, now time.Time) {
	delete(a.folds, k)
	if f.suppressed == 0 {
		return
	}
	e := f.lastEntry
	e.Detail = fmt.Sprintf("%d more like this within %s", f.suppressed, k.window())
	if k.action == "" {
		e.Detail = fmt.Sprintf("%d more of this actor, of any kind, within %s", f.suppressed, k.window())
	}
	if a.queuedNotes == maxQueued {
		a.dropLocked(f.suppressed, now)
		return
	}
	a.noteLocked(e, now)
}

// sweepLocked ends the folds that are over, or all of them, and forgets actors with a
// full quota. The caller holds mu.
func (a *Writer) sweepLocked(now time.Time, all bool) {
	a.lastSweep = now
	for actor, l := range a.quotas {
		if l.refill(a.quota(), now); l.tokens == a.quota().burst {
			delete(a.quotas, actor)
		}
	}
	for k, f := range a.folds {
		if all || !now.Before(f.expires) {
			a.flushFoldLocked(k, f, now)
		}
	}
}
