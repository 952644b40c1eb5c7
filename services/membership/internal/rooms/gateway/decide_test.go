package gateway

import (
	"errors"
	"maps"
	"slices"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
)

// The lowest role for each call is written by hand. Whoever has less is refused, and so is everybody who is not admitted.
func TestDecide(t *testing.T) {
	user := accesstest.User(accesstest.Key(t), "ann")
	with := func(g access.Grant) *access.Access {
		g.Room = "ops"
		return &access.Access{User: user, Gateway: true, Rooms: []access.Grant{g}}
	}
	for op := opStreamInfo; op <= opPull; op++ {
		for _, consumer := range []string{"mine", "shared-jobs"} {
			lowest := bus.Reader
			forShared := map[operation]bus.RoomRole{opPull: bus.Writer, opConsumerCreate: bus.Owner, opConsumerDelete: bus.Owner}
			if special, ok := forShared[op]; ok && consumer == "shared-jobs" {
				lowest = special
			}
			want := func(who string, a *access.Access, room bus.RoomID, want error) {
				t.Helper()
				c := apiCall{op: op, room: room, consumer: consumer}
				if _, err := decide(a, time.Now(), c.requirement()); !errors.Is(err, want) {
					t.Errorf("%s of %s by %s: %v, want %v", op, consumer, who, err, want)
				}
			}
			for _, role := range []bus.RoomRole{bus.Reader, bus.Writer, bus.Owner} {
				var refusal error
				if role.Rank() < lowest.Rank() {
					refusal = map[bus.RoomRole]error{bus.Writer: errNotWriter, bus.Owner: errNotOwner}[lowest]
				}
				want(string(role), with(access.Grant{Role: role, Durable: true}), "ops", refusal)
			}
			owner := access.Grant{Role: bus.Owner, Durable: true}
			want("the owner of another room", with(owner), "lab", errNoStream)
			want("an unknown user", nil, "ops", errNoStream)
			want("an unknown role", with(access.Grant{Role: "guest", Durable: true}), "ops", errNoStream)
			want("the owner of a plain room", with(access.Grant{Role: bus.Owner}), "ops", errNotDurable)
			want("the owner of an encrypted room", with(access.Grant{Role: bus.Owner, Durable: true, Encrypted: true}), "ops", errEncrypted)
			for who, change := range map[string]func(*access.Access){
				"a suspended owner": func(a *access.Access) { a.User.Status = bus.Suspended },
				"a hook":            func(a *access.Access) { a.Gateway = false },
				"a revoked owner":   func(a *access.Access) { a.User.Status = bus.Revoked },
				"an expired owner":  func(a *access.Access) { a.User.ExpiresAt = new(time.Now().Add(-time.Second)) },
			} {
				a := with(owner)
				change(a)
				want(who, a, "ops", errNoStream)
			}
		}
	}
}

// records are the durable room ops, the plain room chat, and the user ann.
type records struct {
	*accesstest.Records
	t        *testing.T
	ann      bus.UserKey
	revision uint64
}

func newRecords(t *testing.T) *records {
	r := &records{Records: accesstest.New(t), t: t, ann: accesstest.Key(t)}
	r.putUser(accesstest.User(r.ann, "ann"))
	r.putRoom("ops", bus.RoomActive)
	r.putRoom("chat", bus.RoomActive)
	return r
}

func (r *records) put(key string, record any) access.Change {
	r.revision++
	r.Put(r.revision, key, accesstest.Encode(r.t, record))
	if err := r.State().Unreadable(key); err != nil {
		r.t.Fatal(err)
	}
	return access.ChangeOf(key, r.revision)
}

func (r *records) putUser(u record.User) access.Change { return r.put(u.Key.Hex(), u) }

func (r *records) putRoom(id bus.RoomID, status bus.RoomStatus) access.Change {
	return r.put(access.RoomKey(id), bus.Room{V: 1, ID: id, Creator: r.ann, Status: status, Durable: id == "ops"})
}

func (r *records) putMember(room bus.RoomID, user bus.UserKey, role bus.RoomRole, status bus.MembershipStatus) access.Change {
	return r.put(access.MemberKey(room, user), record.Membership{V: 1, Room: room, User: user, Role: role, Status: status})
}

// A room is fenced when somebody loses the right to read or to write in it, and when such a change is repeated.
func TestRoomsToFence(t *testing.T) {
	r := newRecords(t)
	member := func(room bus.RoomID, role bus.RoomRole, status bus.MembershipStatus) func() access.Change {
		return func() access.Change { return r.putMember(room, r.ann, role, status) }
	}
	for _, step := range []struct {
		name   string
		change func() access.Change
		want   bool
	}{
		{"an invitation", member("ops", bus.Reader, bus.Invited), false},
		{"a new reader", member("ops", bus.Reader, bus.Present), false},
		{"a promotion", member("ops", bus.Owner, bus.Present), false},
		{"an owner becomes a writer", member("ops", bus.Writer, bus.Present), false},
		{"a writer becomes a reader", member("ops", bus.Reader, bus.Present), true},
		{"that again", member("ops", bus.Reader, bus.Present), true},
		{"a removal", member("ops", bus.Reader, bus.Removed), true},
		{"that again", member("ops", bus.Reader, bus.Removed), true},
		{"a removal from a plain room", member("chat", bus.Writer, bus.Removed), false},
		{"a change of the user", func() access.Change { return r.putUser(accesstest.User(r.ann, "ann")) }, false},
		{"a change of the room", func() access.Change { return r.putRoom("ops", bus.RoomActive) }, false},
		{"an archived room", func() access.Change { return r.putRoom("ops", bus.RoomArchived) }, true},
	} {
		before := r.State()
		c := step.change()
		if got := roomsToFence(&before, r.State(), c); slices.Equal(got, []bus.RoomID{"ops"}) != step.want || len(got) > 1 {
			t.Errorf("%s: %q", step.name, got)
		}
	}
}

func TestJudgeConsumer(t *testing.T) {
	r := newRecords(t)
	own := consumerName{r.ann.NKey(), "x"}
	shared := consumerName{"ops", "shared-x"}
	next := accesstest.Key(t)
	want := func(when string, name consumerName, want fenceAction) {
		t.Helper()
		got, heir := decideConsumerFate(r.State(), "ops", name)
		if got != want || (want == moveConsumer && heir != (consumerName{next.NKey(), "x"})) {
			t.Errorf("%s %s: %d to %s, want %d", name, when, got, heir, want)
		}
	}
	want("of a stranger", own, dropConsumer)
	want("of another room", consumerName{"chat", "shared-x"}, dropConsumer)
	want("without an owner", consumerName{"ops", "x"}, dropConsumer)
	r.putMember("ops", r.ann, bus.Reader, bus.Present)
	want("of a reader", own, keepConsumer)
	user := accesstest.User(r.ann, "ann")
	user.Status = bus.Suspended
	r.putUser(user)
	want("while suspended", own, keepConsumer)
	user.Status = bus.Revoked
	r.putUser(user)
	want("after a revoke", own, dropConsumer)
	successor := accesstest.User(next, "ann")
	user.RotatedTo, successor.Rotates = &next, &r.ann
	r.putUser(user)
	r.putUser(successor)
	want("when the new key is no member", own, dropConsumer)
	r.putMember("ops", next, bus.Reader, bus.Present)
	want("after a rotation", own, moveConsumer)
	want("in an active room", shared, keepConsumer)
	r.putRoom("ops", bus.RoomArchived)
	want("in an archived room", shared, dropConsumer)
	want("in an archived room", consumerName{next.NKey(), "x"}, dropConsumer)
}

// A gateway serves another node only while that one is silent, and its own unless another can do it better.
func TestNodesToServe(t *testing.T) {
	now := time.Now()
	oneSilent := map[string]time.Time{"n2": now, "n3": {}}
	bothSilent := map[string]time.Time{"n2": now.Add(-3 * time.Second), "n3": {}}
	for _, tt := range []struct {
		hasLease  bool
		lastHeard map[string]time.Time
		want      map[string]bool
	}{
		{true, oneSilent, map[string]bool{"n1": true, "n2": false, "n3": true}},
		{true, bothSilent, map[string]bool{"n1": true, "n2": true, "n3": true}},
		{false, oneSilent, map[string]bool{"n1": false, "n2": false, "n3": false}},
		{false, bothSilent, map[string]bool{"n1": true, "n2": false, "n3": false}},
	} {
		if got := nodesToServe("n1", tt.hasLease, tt.lastHeard, now); !maps.Equal(got, tt.want) {
			t.Errorf("%+v: %v", tt, got)
		}
	}
}

// A failed fence keeps a room blocked. A silent leader fails the change at once, and blocks the room only if the change
// may be confirmed already.
func TestFenceQueue(t *testing.T) {
	now := time.Now()
	for _, isLate := range []bool{false, true} {
		q := newFenceQueue()
		result := q.add("ops", fenceRequest{cancelPulls: true, stopStoringAt: now, mayBeConfirmed: isLate})
		if q.finish("ops", q.pending["ops"], errConsumerMayAppear) || q.countBlocked(now) != 1 || q.countBlocked(now.Add(-time.Second)) != 0 {
			t.Fatalf("after a failure: %+v", q.pending)
		}
		if q.finish("ops", q.pending["ops"], errLeaderSilent) || <-result == nil || (q.countBlocked(now) == 1) != isLate ||
			!q.pending["ops"][0].cancelPulls {
			t.Fatalf("after a silent leader: %+v", q.pending)
		}
		decided := slices.Clone(q.pending["ops"])
		during := q.add("ops", fenceRequest{})
		if q.finish("ops", decided, nil) || len(during) > 0 || q.countBlocked(now) != 0 {
			t.Fatalf("a fence has fulfilled a request that came after it began: %+v", q.pending)
		}
		if !q.finish("ops", q.pending["ops"], nil) || <-during != nil || len(q.pending) > 0 {
			t.Fatalf("after a success: %+v", q.pending)
		}
	}
}
