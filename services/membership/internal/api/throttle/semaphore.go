package throttle

import (
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/services/membership/internal/api/problem"
)

// Semaphore limits the concurrent use of a scarce resource, such as memory for large bodies, in total and
// per user. Only authorized users may acquire a slot; otherwise unauthenticated clients could block
// everybody.
type Semaphore struct {
	resourceName         string // names the resource in error messages
	maxTotal, maxPerUser int    // limits for the node and for one user

	mu      sync.Mutex
	total   int
	perUser map[bus.UserKey]int
}

// NewSemaphore returns a Semaphore with limit slots, of which one user may hold perUserLimit. what names the slots in
// error messages.
func NewSemaphore(what string, limit, perUserLimit int) *Semaphore {
	return &Semaphore{resourceName: what, maxTotal: limit, maxPerUser: perUserLimit, perUser: map[bus.UserKey]int{}}
}

// Acquire takes a slot for user without blocking. It fails if the node or the user has reached its limit. On success,
// the caller must call release to return the slot.
func (s *Semaphore) Acquire(user bus.UserKey) (release func(), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	switch {
	case s.total >= s.maxTotal:
		return nil, bus.E(bus.Unavailable, "this node has too many %s", s.resourceName)
	case s.perUser[user] >= s.maxPerUser:
		return nil, problem.RateLimited(bus.E(bus.Unavailable, "one user may have %d %s on a node, and you have reached that limit",
			s.maxPerUser, s.resourceName).WithHint("wait for one of them to finish, then try again"), time.Second)
	}

	s.total++
	addCount(s.perUser, user, 1)
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.total--
		addCount(s.perUser, user, -1)
	}, nil
}

// InUse returns the number of slots that are taken.
func (s *Semaphore) InUse() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.total
}
