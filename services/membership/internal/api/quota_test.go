package api

import (
	"context"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/control/record"
)

// A file that replaces another one needs only the space by which it is larger. During the upload, no other
// file may use the space of the old one.
func TestQuotaForReplacedFile(t *testing.T) {
	s, _ := newTestServer(t, nil)
	b := &quotaManager{
		limits: bus.MemberLimits{Stored: 100}, view: s.auth.cfg.View, now: time.Now,
		usage: map[quotaHolder]*quotaUsage{},
	}
	store := func(size, old int64, want bus.Code) func() {
		t.Helper()
		release, err := b.reserveUpload(t.Context(), &caller{access: &access.Access{}}, "ops", size, old)
		if bus.CodeOf(err) != want {
			t.Fatalf("%d bytes instead of %d: %v", size, old, err)
		}
		return release
	}
	store(90, 0, "") // it counts as long as nobody calls release
	store(11, 0, bus.Conflict)
	store(101, 90, bus.Conflict)
	release := store(100, 90, "")
	store(1, 0, bus.Conflict)
	release()
	store(10, 0, "")
	store(90, 90, "")
}

// An owner who raises the space of a room is charged for all of it, even if somebody without limits has
// made the room.
func TestRoomGrowthIsChargedToCaller(t *testing.T) {
	s, _ := newTestServer(t, nil)
	const limit = 512 << 20
	b := &quotaManager{
		limits: bus.MemberLimits{Reserved: limit}, view: s.auth.cfg.View, now: time.Now,
		usage:        map[quotaHolder]*quotaUsage{},
		clusterSpace: func(context.Context) (int64, int64) { return 0, 100 << 30 },
	}
	room := bus.Room{ID: "ops", Durable: true, Retention: bus.Retention{MaxBytes: 400 << 20}}
	for bytes, want := range map[int64]bus.Code{3 << 30: bus.Conflict, limit: "", limit + 1: bus.Conflict, 1 << 20: ""} {
		release, err := b.checkRoomGrowth(t.Context(), &caller{access: &access.Access{}, key: bus.UserKey{1}}, room, bytes)
		if bus.CodeOf(err) != want {
			t.Errorf("a room of 400 MiB gets %d MiB: %v", bytes>>20, err)
		}
		if err == nil {
			release()
		}
	}
	release, err := b.checkRoomGrowth(t.Context(), &caller{access: &access.Access{User: record.User{Role: bus.Admin}}}, room, 3<<30)
	if err != nil {
		t.Fatal("an admin has no limits:", err)
	}
	release()
}

// A program may make and purge two rooms a day for years. A loop that does nothing else is
// refused before it has filled a good part of the bucket.
func TestChangeCost(t *testing.T) {
	const aDay = 5000
	for _, c := range []struct {
		act        action
		body, left int
		want       float64
	}{{audit.RoomCreate, 100, 0, 1}, {audit.RoomCreate, 100, 24, 1}, {audit.HookCreate, 100, 250, 11}, {
		audit.RoomSet,
		100, 250, 1,
	}, {audit.RoomSet, 40 << 10, 0, 3}} {
		if got := changeCost(c.act, c.body, func() int { return c.left }); got != c.want {
			t.Errorf("%+v costs %f", c, got)
		}
	}
	year := 2 * 365
	if cost := changeCost(audit.RoomCreate, 0, func() int { return 10 * year }); 2*cost > aDay/4 {
		t.Errorf("after ten years two rooms cost %f changes", 2*cost)
	}
	successStatus := 0
	for range 30 {
		for spent := 0.0; spent <= aDay; successStatus++ {
			spent += changeCost(audit.RoomCreate, 0, func() int { return successStatus })
		}
	}
	if successStatus > 4000 {
		t.Errorf("a loop has made %d rooms in a month", successStatus)
	}
}

func TestOwnersQuota(t *testing.T) {
	s, _ := newTestServer(t, nil)
	stopped := time.Now()
	m := &quotaManager{
		limits: bus.MemberLimits{Changes: 50}, view: s.auth.cfg.View, now: func() time.Time { return stopped },
		usage: map[quotaHolder]*quotaUsage{},
	}
	c := &caller{access: &access.Access{}, target: target{account: "shop", standing: owner}}

	for _, bodySize := range []int{0, 1 << 10, 2<<10 + 1} { // 10, 10 and 30 changes
		if err := m.chargeChange(c, audit.AccountGrant, bodySize); err != nil {
			t.Fatalf("%d bytes: %v", bodySize, err)
		}
	}
	if m.chargeChange(c, audit.AccountGrant, 0) == nil {
		t.Error("an owner exceeds the quota")
	}
	for _, removal := range []action{audit.AccountRevoke, audit.TokenRevoke, audit.WorkloadRevoke, audit.InviteWithdraw} {
		if err := m.chargeChange(c, removal, 0); err != nil {
			t.Errorf("%s: %v", removal, err)
		}
	}
}

func TestHomeUsersShareQuota(t *testing.T) {
	holder := func(key byte, home bus.AppAccount) quotaHolder {
		return quotaHolderOf(access.Person{First: bus.UserKey{key}, Home: home})
	}
	if holder(1, "shop") != holder(2, "shop") {
		t.Error("each home user has their own quota")
	}
	if holder(1, "shop") == holder(2, "lab") || holder(1, "") == holder(2, "") {
		t.Error("unrelated users share a quota")
	}
}
