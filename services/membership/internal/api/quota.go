package api

import (
	"context"
	"fmt"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/room/files"
	"unibus.internal/internal/wording"
	"unibus.internal/services/membership/internal/api/problem"
)

// This file enforces member quotas. The number of rooms, their reserved space and their files are computed
// from the records, which name each room's creator and the user it is charged to (access.State.Payer).
// Each node counts changes in its own memory.

const day = 24 * time.Hour

// quotaManager enforces the limits of all members. It is safe for concurrent use.
type quotaManager struct {
	limits       bus.MemberLimits
	view         *lease.View
	blobs        *files.Store
	clusterSpace func(context.Context) (reserved, capacity int64) // bytes on each node for all rooms and files
	now          func() time.Time

	mu    sync.Mutex
	usage map[quotaHolder]*quotaUsage
}

// quotaHolder identifies whose usage is counted together. Only one field is set.
type quotaHolder struct {
	firstKey bus.UserKey    // a user's first key, which stays the same across rotations
	home     bus.AppAccount // all users with this home, because its owners could otherwise multiply their quota by inviting
}

func quotaHolderOf(person access.Person) quotaHolder {
	if person.Home != "" {
		return quotaHolder{home: person.Home}
	}
	return quotaHolder{firstKey: person.First}
}

// quotaUsage is one user's in-memory usage on this node.
type quotaUsage struct {
	changes        float64       // recent changes; drains at the rate of the daily limit
	updatedAt      time.Time     // when changes was last updated
	uploadingBytes int64         // bytes of uploads that are not stored yet
	lock           chan struct{} // held while a quota is checked and used
}

// usageAndLimits returns a user's in-memory usage on this node, brought up to date, and the user's limits. An admin has
// no limits, which is expressed as zero.
func (m *quotaManager) usageAndLimits(person access.Person) (*quotaUsage, bus.MemberLimits) {
	limits := m.limits.Times(person.Budget) // Budget is the user's quota multiplier
	if person.Role == bus.Admin {
		limits = bus.MemberLimits{}
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	holder := quotaHolderOf(person)
	usage := m.usage[holder]
	if usage == nil {
		usage = &quotaUsage{lock: make(chan struct{}, 1)}
		m.usage[holder] = usage
	}

	// The count of changes is a leaky bucket, which drains by one daily limit per day.
	now := m.now()
	usage.changes = max(0, usage.changes-float64(limits.Changes)*float64(now.Sub(usage.updatedAt))/float64(day))
	usage.updatedAt = now
	return usage, limits
}

// quota returns a user's quota limits and current usage, and the rooms charged to that user. Stored counts only the
// uploads in progress: quotaWithFiles adds the stored files.
func (m *quotaManager) quota(person access.Person) (bus.Budget, []bus.Room) {
	usage, limits := m.usageAndLimits(person)
	roomsCreated := int64(len(m.view.State().RoomsOf(person)))
	rooms := m.view.State().RoomsChargedTo(person)

	m.mu.Lock()
	defer m.mu.Unlock()

	// Hooks use the same limit as rooms. The count of changes is rounded, because it drains continuously.
	return bus.Budget{
		Rooms:    bus.QuotaUsage{Used: roomsCreated, Limit: limits.Rooms},
		Hooks:    bus.QuotaUsage{Used: m.view.State().CountHooksCreatedBy(person), Limit: limits.Rooms},
		Changes:  bus.QuotaUsage{Used: int64(usage.changes + 0.5), Limit: limits.Changes},
		Reserved: bus.QuotaUsage{Used: reservedBytes(rooms), Limit: limits.Reserved},
		Stored:   bus.QuotaUsage{Used: usage.uploadingBytes, Limit: limits.Stored},
	}, rooms
}

// quotaWithFiles returns the current quota of a person, including the stored files.
func (m *quotaManager) quotaWithFiles(ctx context.Context, person access.Person) (bus.Budget, error) {
	out, rooms := m.quota(person)
	if len(rooms) == 0 {
		return out, nil
	}
	stored, err := m.blobs.Size(ctx, rooms)
	out.Stored.Used += stored
	return out, err
}

// reservedBytes returns the space that the streams of the rooms may use on each node.
func reservedBytes(rooms []bus.Room) (bytes int64) {
	for _, r := range rooms {
		bytes += r.ReservedBytes()
	}
	return bytes
}

// quotaExemptActions lists the changes that do not count against a quota. They remove access or free
// space, and must always be possible.
var quotaExemptActions = map[action]bool{
	audit.MemberRemove: true, audit.RoomArchive: true, blobDelete: true,
	audit.RoomHide: true, audit.HookRevoke: true, audit.TokenRevoke: true,
	audit.AccountRevoke: true, audit.WorkloadRevoke: true, audit.InviteWithdraw: true,
}

// bodyBytesPerChange is the number of request body bytes that count as one additional change.
const bodyBytesPerChange = 16 << 10

// deletedRecordsPerChange sets a surcharge for creating a room or hook. For every deletedRecordsPerChange rooms and
// hooks that the user has deleted, a creation uses one more change of the daily quota. Deleted rooms and hooks use no
// other quota, but their records remain. Without the surcharge, a loop that creates and purges rooms would fill the
// users bucket in a week.
const deletedRecordsPerChange = 25

// changeCost returns how many changes of the daily quota a write request uses. bodySize is the size of the request
// body. countDeleted returns the number of the caller's deleted rooms and hooks.
func changeCost(act action, bodySize int, countDeleted func() int) float64 {
	cost := 1 + bodySize/bodyBytesPerChange
	if act == audit.RoomCreate || act == audit.HookCreate {
		cost += countDeleted() / deletedRecordsPerChange
	}
	return float64(cost)
}

// ownerChangesPerKiB is what an account's owner is charged for each started KiB of a request. The audit log keeps an entry
// for every change by an owner, however many they make, so only this quota stops them from flooding it.
const ownerChangesPerKiB = 10

// ownerChangeCost is like changeCost, for a request that the caller makes as an account's owner.
func ownerChangeCost(bodySize int) float64 {
	startedKiB := max(1, (bodySize+1023)/1024)
	return float64(ownerChangesPerKiB * startedKiB)
}

// chargeChange counts one write request against the caller's daily quota. It returns an error if the quota is
// exhausted. Admins and quotaExemptActions are not charged.
func (m *quotaManager) chargeChange(c *caller, act action, bodySize int) error {
	if c.isAdmin() || quotaExemptActions[act] {
		return nil
	}

	person := m.view.State().Person(c.key)
	cost := changeCost(act, bodySize, func() int { return m.view.State().CountRetiredBy(person) }) // CountRetiredBy counts the user's deleted rooms and hooks
	if c.actsAsOwner() {
		cost = ownerChangeCost(bodySize)
	}
	usage, limits := m.usageAndLimits(person)

	m.mu.Lock()
	defer m.mu.Unlock()
	if limits.Changes > 0 && usage.changes+cost > float64(limits.Changes) {
		// The count drains steadily over a day, so the client may retry after the time that this change takes to drain.
		return problem.RateLimited(quotaExceededError(bus.Unavailable, c.access.User,
			fmt.Sprintf("%d changes in a day", limits.Changes)), time.Duration(cost)*day/time.Duration(limits.Changes))
	}
	usage.changes += cost
	return nil
}

// quotaExceededError returns the error for a used-up quota, which the messages call a budget. Its hint says how an
// admin can raise the quota.
func quotaExceededError(code bus.Code, u record.User, what string) *bus.Error {
	return bus.E(code, "the budget of %s is used up: %s", u.Handle, what).
		WithHint("check your quota with `unibusctl whoami`; an admin can raise it "+
			"with: unibusctl user set %s --quota %d", u.Handle, 2*max(u.Budget, 1))
}

// lockQuota locks the quota of payer, the user who is charged, so that checking and using it is atomic. Before calling
// release, the caller must either complete the checked change or add its size to uploadingBytes.
func (m *quotaManager) lockQuota(ctx context.Context, payer access.Person) (usage *quotaUsage, release func(), err error) {
	usage, _ = m.usageAndLimits(payer)
	select {
	case usage.lock <- struct{}{}:
		return usage, func() { <-usage.lock }, nil
	case <-ctx.Done():
		return nil, nil, bus.E(bus.Unavailable, "other changes to the same rooms are still in progress; try again").WithHint("repeat the command")
	}
}

// checkRoomGrowth checks whether a member may raise a room's reserved space to newBytes. The whole room is charged to
// that member from then on. The caller must update the room before it calls release.
func (m *quotaManager) checkRoomGrowth(ctx context.Context, c *caller, r bus.Room, newBytes int64) (release func(), err error) {
	growth := newBytes - r.ReservedBytes()
	chargedBytes := growth
	if payer := m.view.State().Payer(r.ID); growth > 0 && payer != c.key { // Payer is the user whom the room is charged to
		chargedBytes = newBytes // the caller takes over the whole room from another user
	}
	return m.checkRoomQuota(ctx, c, c.key, 0 /* new rooms */, growth, chargedBytes)
}

// checkRoomQuota checks that rooms may be created or enlarged at the expense of the user with key payerKey.
// clusterBytes is the additional space needed in the cluster, and chargedBytes the additional space charged to that
// user. The caller must make the change before calling release.
func (m *quotaManager) checkRoomQuota(
	ctx context.Context, c *caller, payerKey bus.UserKey, newRooms, clusterBytes, chargedBytes int64,
) (release func(), err error) {
	return m.lockAndCheck(ctx, c, payerKey, func(payer record.User, quota bus.Budget) error {
		switch reserved, capacity := m.clusterSpace(ctx); {
		case clusterBytes > 0 && capacity == 0: // the capacity is unknown
			return bus.E(bus.Unavailable, "cannot check how much space is left for durable rooms; try again").
				WithHint("unibusctl cluster status")
		case clusterBytes > 0 && reserved+clusterBytes > capacity*8/10:
			return bus.E(bus.Conflict,
				"not enough space: durable rooms and files reserve %d MiB of %d on each node, "+
					"and non-admins may only use the first 80 %%", reserved>>20, capacity>>20).
				WithHint("archive a durable room that is no longer needed, which frees its space within a minute, or ask an admin to " +
					"create the room; to add space, an operator can raise STORAGE_GB in nodes.env")
		case !quota.Rooms.Allows(newRooms):
			return quotaExceededError(bus.Conflict, payer,
				wording.Pluralize(quota.Rooms.Used, "room")+" made; purged ones do not count")
		case !quota.Reserved.Allows(chargedBytes):
			return quotaExceededError(bus.Conflict, payer,
				fmt.Sprintf("durable rooms reserve %d MiB of %d; archiving a room frees its space within a minute",
					quota.Reserved.Used>>20, quota.Reserved.Limit>>20))
		}
		return nil
	})
}

// checkHookQuota returns an error if the member has used up their quota of hooks. Otherwise the quota stays locked
// until release is called, so create the hook before that.
func (m *quotaManager) checkHookQuota(ctx context.Context, c *caller) (release func(), err error) {
	return m.lockAndCheck(ctx, c, c.key, func(payer record.User, quota bus.Budget) error {
		if !quota.Hooks.Allows(1) {
			return quotaExceededError(bus.Conflict, payer,
				fmt.Sprintf("%d hooks made; revoked ones do not count", quota.Hooks.Used))
		}
		return nil
	})
}

// lockAndCheck locks the quota of the user who is charged for a change, and calls check with it. If check succeeds, the
// lock is held until release is called. Nothing is locked or checked if the caller is an admin.
func (m *quotaManager) lockAndCheck(
	ctx context.Context, c *caller, payerKey bus.UserKey, check func(payer record.User, quota bus.Budget) error,
) (release func(), err error) {
	if c.isAdmin() {
		return func() {}, nil
	}

	payer := m.view.State().Person(payerKey)
	_, release, err = m.lockQuota(ctx, payer)
	if err != nil {
		return nil, err
	}

	quota, _ := m.quota(payer)
	if err := check(payer.User, quota); err != nil {
		release()
		return nil, err
	}
	return release, nil
}

// reserveUpload reserves size bytes in the quota of the user whom the room is charged to. replacedSize is the size of
// the file being replaced, or 0. The full size stays reserved until release is called, because the old file could be
// deleted and its space reused meanwhile. An admin's uploads aren't limited.
func (m *quotaManager) reserveUpload(ctx context.Context, c *caller, room bus.RoomID, size, replacedSize int64) (release func(), err error) {
	if c.isAdmin() {
		return func() {}, nil
	}

	payer := m.view.State().Person(m.view.State().Payer(room))
	usage, unlock, err := m.lockQuota(ctx, payer)
	if err != nil {
		return nil, err
	}
	defer unlock()

	quota, err := m.quotaWithFiles(ctx, payer)
	if err != nil {
		return nil, err
	}
	if !quota.Stored.Allows(size - replacedSize) {
		return nil, quotaExceededError(bus.Conflict, payer.User,
			fmt.Sprintf("the files of their rooms have %d MiB of %d", quota.Stored.Used>>20, quota.Stored.Limit>>20))
	}

	addUploading := func(delta int64) {
		m.mu.Lock()
		defer m.mu.Unlock()
		usage.uploadingBytes += delta
	}
	addUploading(size)
	return func() { addUploading(-size) }, nil
}
