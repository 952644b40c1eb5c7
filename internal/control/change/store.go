package change

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
)

// Store changes users, rooms and memberships. It checks each change against a state that is known to be current, and
// writes the record that grants or denies access with one compare-and-set. It returns once the change is confirmed,
// meaning that no service uses the old state any more.
//
// If a change needs two writes, the first one grants nothing; each method documents the order. After an interruption,
// repeating the call finishes the change. Reconcile finishes key rotations. Repeating a completed change confirms it
// again, except that adding a user, room or hook twice returns a bus.Conflict error.
//
// A Store is safe for concurrent use. Changes of one key are serialized: each starts after the previous one is
// confirmed.
type Store struct {
	core   *storeCore
	caller Caller
	onWait func(lease.Holder, time.Duration)
}

// storeCore is the part of a Store that all callers share.
type storeCore struct {
	bucketReader
	view    stateView
	proofs  interface{ Of(key string) lease.Proof }
	conn    *nats.Conn
	js      jetstream.JetStream
	log     *slog.Logger
	now     func() time.Time
	servers *serverClient

	queuedWrites   atomic.Uint64                           // see writesPerPause
	scannedInvites atomic.Pointer[map[bus.Handle][]string] // see scanInvitesOnce

	mu          sync.Mutex
	keyLocks    map[string]*keyLock
	bucketUsage map[string]usageSample // last measurement of each stream
}

// stateView is the part of lease.View that a Store uses.
type stateView interface {
	State() access.State
	Access(k bus.UserKey) (*access.Access, error)
	Hold(k bus.UserKey) (release func())
	Lease() (until time.Time, held bool)
	Recheck(decide func(state access.State) error) error
	Barrier(ctx context.Context) error
	WaitSeen(ctx context.Context, seq uint64) error
	HiddenLeasesEnd(lists sys.ConnectionLists) (end time.Time, mayExist bool)
	Instance() string
}

// Caller is the user or service on whose behalf a Store makes a change.
//
// Check returns an error if the caller may no longer make the change. The Store calls it right before every write, with
// records that are known to be current, because the process may have been paused or the caller revoked since the
// request.
//
// From before the check until the write is committed, the Store also delays the confirmation of any change to Key's
// access. So once a revocation of the caller returns, none of their changes can be stored any more.
type Caller struct {
	Name  string                         // name in the record of the change: an nkey, or "direct"
	Key   bus.UserKey                    // zero: a caller whose access cannot change
	Check func(state access.State) error // nil: always allowed
}

// Allowed returns an error if the caller may no longer make their change, according to c.Check and the current state of
// view. [lease.View.Hold] must be in effect for c.Key, so that a revocation of the caller can't be confirmed before the
// change is made.
func (c Caller) Allowed(view interface {
	Recheck(decide func(state access.State) error) error
},
) error {
	if c.Check == nil {
		return nil
	}
	return view.Recheck(c.Check)
}

// isUser reports whether the caller is a user, rather than a service or an operator with the ops seed.
func (c Caller) isUser() bool {
	_, err := bus.ParseUserKey(c.Name)
	return err == nil
}

// Config configures a Store.
type Config struct {
	View   *lease.View                       // must keep encryption keys, or a change of their user would lose them
	Actor  string                            // name in the record of a change: a user's nkey, or "direct"
	OnWait func(lease.Holder, time.Duration) // called with the holder for which a change waits, and the longest wait; may be nil
}

// New prepares a Store that uses a running View.
func New(cfg Config) (*Store, error) {
	viewConfig := cfg.View.Config()
	if !viewConfig.Keep.EncryptionKeys {
		return nil, bus.E(bus.Internal, "a Store needs a View with Keep.EncryptionKeys, or it would erase them when it changes a user")
	}

	js := stream.JetStream(viewConfig.Conn)
	proofs, err := cfg.View.Proofs() // confirms changes, by waiting for the services to acknowledge them
	if err != nil {
		return nil, err
	}
	if cfg.OnWait == nil {
		cfg.OnWait = func(lease.Holder, time.Duration) {}
	}

	core := &storeCore{
		bucketReader: leaderReader{viewConfig.Conn}, view: cfg.View, proofs: proofs, conn: viewConfig.Conn, js: js,
		log: viewConfig.Log, now: viewConfig.Now,
		servers: &serverClient{
			fetchNodes: cfg.View.Nodes, leaseHolders: cfg.View.Holders, conn: viewConfig.Conn,
			log: viewConfig.Log, now: viewConfig.Now,
		}, keyLocks: map[string]*keyLock{}, bucketUsage: map[string]usageSample{},
	}
	return &Store{core: core, caller: Caller{Name: cfg.Actor}, onWait: cfg.OnWait}, nil
}

// As returns a copy of s that makes changes on behalf of c. The copy shares all other state with s.
func (s *Store) As(c Caller) *Store {
	out := *s
	out.caller = c
	return &out
}

// Caller returns the caller for whom this Store makes changes.
func (s *Store) Caller() Caller { return s.caller }

// State returns a snapshot of the in-memory user, room and membership records.
func (s *Store) State() access.State { return s.core.State() }

// Last returns the newest record of key in bucket, read from the stream leader, or nil if there is none. It can be called
// outside an Attempt.
func (s *Store) Last(ctx context.Context, bucket, key string) (*stream.Message, error) {
	return s.core.Last(ctx, bucket, key)
}

// Result describes a change, and how the services confirmed that they no longer use the previous state.
type Result struct {
	What     string            // human-readable summary; begins with already_<state> if Already
	Revision uint64            // revision of the record that grants or denies access
	Already  bool              // the change had no effect; the record was rewritten to confirm it again
	Elapsed  time.Duration     // time from the write to its confirmation
	Swept    *DisconnectResult // nil if the change removes no access, or is not confirmed
	Invited  bool              // set by SetMember if the user is only invited
	Ended    bus.UserKey       // set by a revocation: the revoked key, if it is not the named one
	Kept     bus.UserKey       // set by a revocation: the key by which an admin has replaced the revoked one, and which remains valid
	lease.Proven

	// OldUser and NewUser are a user's record before and after a change of that user. Both are zero for a new user, for a
	// rotation, and for a change of anything else.
	OldUser, NewUser record.User

	started time.Time
	subject access.Change // whom and which room the record concerns
}

// Acknowledged returns how many instances of service acknowledged the change, out of those that had to, in the form "2/3".
func (r Result) Acknowledged(service string) string {
	count := func(holders []lease.Holder) (n int) {
		for _, h := range holders {
			if h.Service == service {
				n++
			}
		}
		return n
	}

	acked := count(r.Acked)
	return fmt.Sprintf("%d/%d", acked, acked+count(r.Expired))
}

// merge returns r combined with other, the result of another write of the same operation. It keeps r's summary and
// revision.
func (r Result) merge(other Result) Result {
	r.Closed += other.Closed
	r.Elapsed += other.Elapsed

	// Report the acknowledgements of the write for which more services failed to respond.
	if len(other.Expired) > len(r.Expired) {
		r.Holders = other.Holders
		r.Acked = other.Acked
		r.Expired = other.Expired
	}

	// Swept lists the nodes that have, or have not, confirmed closing the affected connections. It is nil if a write
	// has no such check. A node that is missing from either check counts as missing.
	switch {
	case other.Swept == nil:
	case r.Swept == nil:
		r.Swept = other.Swept
	default:
		merged := DisconnectResult{Missing: slices.Concat(r.Swept.Missing, other.Swept.Missing)}
		slices.Sort(merged.Missing)
		merged.Missing = slices.Compact(merged.Missing)
		for _, node := range r.Swept.Answered {
			if !slices.Contains(merged.Missing, node) {
				merged.Answered = append(merged.Answered, node)
			}
		}
		r.Swept = &merged
	}
	return r
}

// ToChange converts the result and error of a Store method into the response of the API and of unibusctl --direct. For a
// change that is committed but not confirmed, it returns Verified = false and a nil error.
func ToChange(res Result, err error) (bus.Change, error) {
	out := bus.Change{
		What: res.What, Revision: res.Revision, Already: res.Already, Holders: res.Holders, Expired: instanceNames(res.Expired),
		Callouts: res.Acknowledged("authcallout"), ElapsedMS: res.Elapsed.Milliseconds(), Verified: err == nil,
		Closed: res.Closed, Invited: res.Invited,
	}

	// For a revocation, Ended is the revoked key if it isn't the one that the request named. Kept is a replacement key
	// that remains valid.
	if res.Ended != (bus.UserKey{}) {
		out.Ended = &res.Ended
	}
	if res.Kept != (bus.UserKey{}) {
		out.Kept = &res.Kept
	}

	// A change that removes access is verified only if every server has confirmed that the connections are closed.
	// Swept has their responses.
	if swept := res.Swept; swept != nil {
		out.Servers = fmt.Sprintf("%d/%d", len(swept.Answered), len(swept.Answered)+len(swept.Missing))
		out.Unproven = swept.Missing
		out.Verified = out.Verified && len(swept.Missing) == 0
	}

	if unconfirmed := new(Unproven); errors.As(err, &unconfirmed) {
		out.Revision = unconfirmed.Revision
		out.Waiting = instanceNames(unconfirmed.Waiting)
		err = nil
	}
	return out, err
}

func instanceNames(hs []lease.Holder) []string {
	out := []string{}
	for _, h := range hs {
		out = append(out, h.Instance)
	}
	return out
}

// Unproven is the error of a change that is committed but not confirmed, because the caller stopped waiting before
// every lease had expired. Repeating the change confirms it.
type Unproven struct {
	Result
	Waiting []lease.Holder
}

func (u *Unproven) Error() string {
	return fmt.Sprintf("committed at revision %d, not confirmed: still waiting for %s", u.Revision, u.Waiting[0].Instance)
}

// maxRaceRetries is how often withRetry repeats a change that has lost a race.
const maxRaceRetries = 64

// withRetry runs one change of the record under key. It locks the key within this process, and calls try with
// up-to-date records. If try returns errRaced, because another writer changed the record first, it calls try again, up
// to maxRaceRetries times.
func (s *Store) withRetry(ctx context.Context, key string, try func(a *Attempt) (Result, error)) (Result, error) {
	unlock, err := s.core.lockKey(ctx, key)
	if err != nil {
		return Result{}, err
	}
	defer unlock()

	a := s.newAttempt()
	defer a.End()
	for retries := 0; ; retries++ {
		// Bring the View, the in-memory copy of the records, up to date. The first time, it is enough that it has every
		// confirmed change, which normally takes no work.
		refreshView := a.ensureCurrent

		// A retry must also see the write that won the race, which may not be confirmed yet. A barrier ensures that, by
		// writing a marker to the stream and reading it back.
		if retries > 0 {
			a.End() // releases what the last try had locked; a stays usable
			refreshView = a.barrier
		}
		if err := refreshView(ctx); err != nil {
			return Result{}, err
		}

		// Make any revocation of the caller wait until this try has made its write, so that the caller can't act after
		// being revoked.
		a.holdCaller()
		res, err := try(a)
		if !errors.Is(err, errRaced) || retries == maxRaceRetries {
			return res, err
		}
	}
}

// keyLock is the lock of one key. It exists while somebody holds it or waits for it.
type keyLock struct {
	slot     chan struct{} // has an element while the lock is held
	refCount int           // counts the holder and the waiters; guarded by storeCore.mu
	writes   int           // writes since the lock was last free; guarded by storeCore.mu
}

// lockKey takes this process's lock for key, and returns the function that unlocks it. It returns an error if ctx is
// canceled first. The lock makes changes of one record take turns, so that a second change can't return before the
// first is confirmed.
//
// The lock is a channel with room for one value: sending locks it, and receiving unlocks it. That serves waiters in the
// order of their arrival, so that none of them reaches writeLockTimeout while the queue moves. Such a waiter would
// write without the lock, and make its holders lose their compare-and-set.
func (c *storeCore) lockKey(ctx context.Context, key string) (func(), error) {
	// Find the key's lock. If there is none, create it already locked.
	c.mu.Lock()
	lock, isTaken := c.keyLocks[key]
	if !isTaken {
		lock = &keyLock{slot: make(chan struct{}, 1)}
		lock.slot <- struct{}{}
		c.keyLocks[key] = lock
	}
	lock.refCount++
	c.mu.Unlock()

	// refCount counts the holder and the waiters. The last one to leave deletes the lock.
	dropRef := func() {
		c.mu.Lock()
		defer c.mu.Unlock()
		lock.refCount--
		if lock.refCount == 0 {
			delete(c.keyLocks, key)
		}
	}

	if isTaken {
		select {
		case lock.slot <- struct{}{}:
		case <-ctx.Done():
			dropRef()
			return nil, bus.E(bus.Unavailable, "another change of %s is still being confirmed", key)
		}
	}

	return func() {
		<-lock.slot
		dropRef()
	}, nil
}

// errRaced marks a lost compare-and-set after which the change may be tried again.
var errRaced = errors.New("lost a race")

// retryOnConflict marks a bus.Conflict error as errRaced, so that the change is tried again. Other errors are
// unchanged.
func retryOnConflict(err error) error {
	if bus.CodeOf(err) == bus.Conflict && !errors.Is(err, errUnstorable) {
		return fmt.Errorf("%w: %w", errRaced, err)
	}
	return err
}

// State returns a snapshot of the in-memory user, room and membership records.
func (c *storeCore) State() access.State { return c.view.State() }
