package audit

import (
	"fmt"
	"slices"
	"time"

	"unibus.internal/bus"
)

const (
	// The writer folds repeated entries into a summary. Of the equal entries within a repeatWindow, it writes the first
	// few in full, plus the first from each of a few addresses. One summary entry reports the number of the rest.
	// Otherwise a client that repeats a request in a loop would push older entries out of the stream.
	repeatWindow   = time.Minute
	maxFullRepeats = 16       // equal entries that are written in full
	maxRepeatAddrs = 8        // addresses whose first entry is written even beyond maxFullRepeats
	maxCounters    = 16 << 10 // enough for all users of a large cluster to log in at one node
	sweepInterval  = 5 * time.Second
)

// entryQuota is a token bucket limit on the audit entries that one instance writes for one actor. rate is in entries
// per second. Entries beyond burst are only counted, in one summary entry per overQuotaWindow. Changes that give access
// may use the reserve too, so that other entries can't crowd them out, and are then rejected: see grants.go.
type entryQuota struct{ burst, reserve, rate float64 }

func (q entryQuota) size() float64 { return q.burst + q.reserve }

// usualEntrySize is the number of bytes that the quotas assume for an entry. Only one with a long detail has more.
const usualEntrySize = 800

// overQuotaWindow is the period covered by one summary of an actor's over-quota entries. It is long because the summaries
// themselves are not rate limited.
const overQuotaWindow = time.Hour

// The per-actor rate limits of the two audit streams. Per actor and day, three instances together write at most 65,000
// entries to the main stream and 1,800 to the access stream, of up to 800 bytes each. One member thus needs a week to fill
// the former (384 MiB), and three months to fill the latter (128 MiB). The owner of the largest room can add all its
// members at once.
var (
	mainStreamQuota   = entryQuota{burst: 5000, reserve: 2500, rate: 0.25}
	accessStreamQuota = entryQuota{burst: 500, reserve: 2000, rate: 0.0065}
)

// repeatKey identifies a group of repeated audit entries that are counted and summarized together. It omits the name of
// an unauthenticated caller, because anybody can invent names.
type repeatKey struct {
	kind                bus.AuditKind
	action, actor, user string
	room                bus.RoomID
	account             bus.AppAccount // its owners read the summary, so it counts nothing outside the account
	result              string
	code                bus.Code
	detail              string // set for attempts and accepted logins
	stream              string
}

// window returns the period over which entries with this key are collected into one summary. A key without an action
// collects that actor's over-quota entries, and has a longer period.
func (k repeatKey) window() time.Duration {
	if k.action == "" {
		return overQuotaWindow
	}
	return repeatWindow
}

// repeatCounter counts the entries with one repeatKey until its window expires.
type repeatCounter struct {
	expires    time.Time
	written    int            // entries that were let through in full
	addrs      []string       // client addresses that have had an entry written
	suppressed uint64         // entries that were only counted
	lastEntry  bus.AuditEntry // the template for the summary entry
}

// tokenBucket is the token bucket with an actor's remaining quota.
type tokenBucket struct {
	tokens    float64
	updatedAt time.Time
}

func (t *tokenBucket) refill(quota entryQuota, now time.Time) {
	t.tokens = min(quota.size(), t.tokens+quota.rate*now.Sub(t.updatedAt).Seconds())
	t.updatedAt = now
}

// suppressLocked keeps floods out of the audit log. It reports whether the entry e should only be counted, instead of
// written. There are two limits:
//
//   - Repeats: of the equal entries within a minute, only the first few are written.
//   - Quota: each actor may write only so many entries of any kind.
//
// A summary entry reports the count later: after a minute for repeats, or after an hour for the quota. The caller must
// hold w.mu.
func (w *Writer) suppressLocked(e bus.AuditEntry, now time.Time) bool {
	key, limitRepeats := repeatKeyOf(e)
	if limitRepeats {
		counter := w.counterLocked(key, now)
		if counter == nil {
			// There are too many counters. Changes are still written, but other entries are dropped.
			if e.Kind == bus.AuditAttempt || e.Kind == bus.AuditOutcome {
				return false
			}
			w.dropLocked(1, now)
			return true
		}
		if isSuppressed := counter.add(e); isSuppressed {
			return true
		}
	}

	if isWithinQuota := w.takeQuotaLocked(key.actor, now); isWithinQuota {
		return false
	}

	overQuota := w.counterLocked(overQuotaKey(key.actor, e), now)
	if overQuota == nil {
		return false // there are too many counters, so write the entry
	}
	overQuota.lastEntry = e
	overQuota.suppressed++
	return true
}

// overQuotaKey returns the key that counts e if actor is over their quota. All of an actor's entries share one, except those
// that an account's owners may read. A rejected request can name any account, and would get a summary for each.
func overQuotaKey(actor string, e bus.AuditEntry) repeatKey {
	if isVisibleToOwners(e, e.Account) {
		return repeatKey{actor: actor, account: e.Account}
	}
	return repeatKey{actor: actor}
}

// repeatKeyOf returns the key that e shares with equal entries, and whether the limit on repeats applies to e.
func repeatKeyOf(e bus.AuditEntry) (key repeatKey, limitRepeats bool) {
	key = repeatKey{
		kind: e.Kind, action: e.Action, actor: e.Actor, user: e.User, room: e.Room, account: e.Account, result: e.Result, code: e.Code,
	}
	switch {
	case e.Code == bus.Unauthenticated:
		// Anybody can invent a name, so all unauthenticated callers count as one.
		key.actor = ""
		key.user = ""
		return key, true
	case e.Kind == bus.AuditAttempt:
		key.detail = e.Detail
		key.stream = e.Stream // Detail may have only the beginning of a long name
		return key, true
	case e.Kind == bus.AuditOutcome:
		return key, !mayHaveTakenEffect(e)
	case e.Kind == bus.AuditConnect && e.Result == "allow": // logins to one account must not hide those to another
		key.detail = e.Detail
		return key, true
	}
	return key, e.Kind == bus.AuditConnect || e.Kind == bus.AuditDenial
}

// add counts the repeated entry e, and reports whether it must be left out of the log. The first few repeats are
// written, and so is the first from each of a few client addresses.
func (c *repeatCounter) add(e bus.AuditEntry) (isSuppressed bool) {
	c.lastEntry = e
	isNewAddr := len(c.addrs) < maxRepeatAddrs && !slices.Contains(c.addrs, e.From)
	if isNewAddr {
		c.addrs = append(c.addrs, e.From)
	}

	if c.written >= maxFullRepeats && !isNewAddr {
		c.suppressed++
		return true
	}
	c.written++
	return false
}

// counterLocked returns the current counter of repeated audit entries for key. It flushes an expired counter, and
// creates a new one if needed. It returns nil if there are already maxCounters counters. The caller must hold w.mu.
func (w *Writer) counterLocked(key repeatKey, now time.Time) *repeatCounter {
	counter := w.repeatCounters[key]
	if counter != nil && !now.Before(counter.expires) {
		w.flushCounterLocked(key, counter, now)
		counter = nil
	}
	if counter != nil {
		return counter
	}

	// Try to make space, but at most once a second, because a sweep for each entry would use all CPU time.
	if len(w.repeatCounters) >= maxCounters && now.Sub(w.lastSweep) >= time.Second {
		w.sweepCountersLocked(now)
	}
	if len(w.repeatCounters) >= maxCounters {
		return nil
	}

	counter = &repeatCounter{expires: now.Add(key.window())}
	w.repeatCounters[key] = counter
	return counter
}

// quota returns the per-actor limit for the Writer's stream. Only the main stream's Writer has an accessWriter.
func (w *Writer) quota() entryQuota {
	if w.accessWriter == nil {
		return accessStreamQuota
	}
	return mainStreamQuota
}

// takeQuotaLocked charges one audit entry to an actor's token bucket, and reports whether the quota allows it. The
// caller must hold w.mu.
func (w *Writer) takeQuotaLocked(actor string, now time.Time) bool {
	bucket := w.bucketLocked(actor, now)
	if bucket == nil {
		return true
	}
	if bucket.tokens < w.quota().reserve+1 {
		return false
	}
	bucket.tokens--
	return true
}

// bucketLocked returns actor's token bucket as of now, or nil if the actor has no quota. The caller must hold w.mu.
func (w *Writer) bucketLocked(actor string, now time.Time) *tokenBucket {
	if w.isQuotaExempt(actor) {
		return nil
	}

	holder := w.quotaHolder(actor)
	if bucket := w.quotas[holder]; bucket != nil {
		bucket.refill(w.quota(), now)
		return bucket
	}

	if len(w.quotas) >= maxCounters {
		return nil // with so many actors at once, no single one can fill the stream
	}
	w.quotas[holder] = &tokenBucket{w.quota().size(), now}
	return w.quotas[holder]
}

// quotaHolder returns the key of actor's bucket in w.quotas. An account's home users share one bucket, or else its owners
// could multiply their quota by creating users.
func (w *Writer) quotaHolder(actor string) string {
	if w.cfg.Home == nil {
		return actor
	}
	if home := w.cfg.Home(actor); home != "" {
		return "account " + string(home)
	}
	return actor
}

// flushCounterLocked removes a counter of repeated audit entries. If it has suppressed any entries, a summary entry
// with their number is queued. The caller must hold w.mu.
func (w *Writer) flushCounterLocked(key repeatKey, counter *repeatCounter, now time.Time) {
	delete(w.repeatCounters, key)
	if counter.suppressed == 0 {
		return
	}

	summary := counter.lastEntry
	summary.Detail = fmt.Sprintf("%d more like this within %s", counter.suppressed, key.window())
	if key.action == "" { // it counts entries over the quota
		summary.Detail = fmt.Sprintf("%d more of this actor, of any kind, within %s", counter.suppressed, key.window())
	}

	// If the queue is full, record the suppressed entries as dropped instead.
	if w.queuedAsync >= maxQueued {
		w.dropLocked(counter.suppressed, now)
		return
	}
	w.queueAsyncLocked(summary, now)
}

// sweepCountersLocked flushes the counters of repeated audit entries whose window has ended. It also forgets actors
// whose quota has refilled completely. The caller must hold w.mu.
func (w *Writer) sweepCountersLocked(now time.Time) {
	w.lastSweep = now
	for actor, bucket := range w.quotas {
		bucket.refill(w.quota(), now)
		if bucket.tokens == w.quota().size() { // a full bucket is the same as none
			delete(w.quotas, actor)
		}
	}

	for key, counter := range w.repeatCounters {
		if !now.Before(counter.expires) {
			w.flushCounterLocked(key, counter, now)
		}
	}
}

// flushAllCounters flushes every counter of repeated audit entries, even if its window hasn't ended.
func (w *Writer) flushAllCounters() {
	w.mu.Lock()
	defer w.mu.Unlock()

	now := w.cfg.Now()
	for key, counter := range w.repeatCounters {
		w.flushCounterLocked(key, counter, now)
	}
}

// isQuotaExempt reports whether actor has no quota of audit entries. That applies to admins, to operators with direct
// access, and to entries without an actor.
func (w *Writer) isQuotaExempt(actor string) bool {
	if actor == "" || actor == "direct" {
		return true
	}
	return w.cfg.Admin != nil && w.cfg.Admin(actor)
}
