package ui

import (
	"context"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/client"
)

// An open page rebuilds its sections every few seconds. Instead of reading its lists each time, it asks the API for
// bus.Revisions, and reads only the lists whose marks have changed. Nodes of earlier releases have no marks, so their lists
// are read every time.

// triggers is the set of marks on which a list depends.
type triggers uint8

const (
	onAccess triggers = 1 << iota
	onAudit
	onConnections
)

// activityPauseFactor limits how often logins and other activity reload a list, because on a busy cluster they never
// stop. A list that took a second to read is then kept for ten. A change of access is never delayed.
const activityPauseFactor = 10

// refresh is one rebuild of a section of a page. It is safe for concurrent use.
type refresh struct {
	revisions func() bus.Revisions // asks the API at most once, and before any list is read

	// followsAction is set if this user has just changed something, which the audit log may not have stored yet.
	followsAction bool

	mu       sync.Mutex
	lists    map[any]any // the *cachedList of each key that this refresh has used
	previous map[any]any // those of the refresh before
}

type refreshKey struct{}

// startRefresh returns a context in which the lists of previous, which may be nil, are reused while they are current.
func startRefresh(ctx context.Context, api *client.Client, previous *refresh) (context.Context, *refresh) {
	r := &refresh{lists: map[any]any{}, revisions: sync.OnceValue(func() bus.Revisions {
		revisions, _ := api.Revisions(ctx) // without marks, the lists are read, which reports any real failure
		return revisions
	})}
	if previous != nil {
		r.previous = previous.lists
	}
	return context.WithValue(ctx, refreshKey{}, r), r
}

// refreshOf returns the refresh that ctx belongs to, or nil.
func refreshOf(ctx context.Context) *refresh {
	r, _ := ctx.Value(refreshKey{}).(*refresh)
	return r
}

// listKey identifies a list within a section. query must be comparable.
type listKey struct {
	name  string
	query any
}

// reuseList returns the result that load gave in the section's previous refresh, or calls load if that may be outdated.
// Outside a refresh, as in an action, it always calls load. The caller must not modify the result.
func reuseList[T any](ctx context.Context, key listKey, on triggers, load func() (T, error)) (T, error) {
	r := refreshOf(ctx)
	if r == nil {
		return load()
	}

	r.mu.Lock()
	list, isKnown := r.lists[key].(*cachedList[T])
	if !isKnown {
		list, isKnown = r.previous[key].(*cachedList[T])
	}
	if !isKnown {
		list = new(cachedList[T])
	}
	r.lists[key] = list
	r.mu.Unlock()

	return list.get(r, on, load)
}

// cachedList is the last result of reading a list. The zero value is empty, and it is safe for concurrent use.
type cachedList[T any] struct {
	mu         sync.Mutex // held while the list is read
	isLoaded   bool
	value      T
	revisions  bus.Revisions // from before the value was read
	pauseUntil time.Time     // see activityPauseFactor
}

// get returns the cached value if it is current, and otherwise the result of load. It caches no failure, and never
// returns an old value in place of one.
func (c *cachedList[T]) get(r *refresh, on triggers, load func() (T, error)) (T, error) {
	revisions := r.revisions()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isLoaded && !c.isOutdated(r, on) {
		return c.value, nil
	}

	began := time.Now()
	value, err := load()
	c.isLoaded = err == nil
	c.value = value
	c.revisions = revisions
	c.pauseUntil = time.Now().Add(activityPauseFactor * time.Since(began))
	return value, err
}

func (c *cachedList[T]) isOutdated(r *refresh, on triggers) bool {
	hasChanged := func(trigger triggers, old, current string) bool {
		return on&trigger != 0 && (current == "" || current != old)
	}

	current := r.revisions()
	switch {
	case hasChanged(onAccess, c.revisions.Access, current.Access), on&onAudit != 0 && r.followsAction:
		return true
	case time.Now().Before(c.pauseUntil):
		return false
	}
	return hasChanged(onAudit, c.revisions.Audit, current.Audit) || hasChanged(onConnections, c.revisions.Connections, current.Connections)
}
