package change

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
)

// fakeStream is a stream and a View without a server. It stores each record at once. So a
// test can do something at a certain write of a change.
type fakeStream struct {
	jetstream.JetStream
	*accesstest.Records
	t        *testing.T
	revision uint64
	writes   int // number of writes by the Store
	// beforeWrite is called before each write by the Store, with its number, from 1 on. An
	// error refuses the write.
	beforeWrite    func(write int, key string) error
	duplicateWrite int  // the number of the write that is rejected as a duplicate
	neverAcks      bool // a service has a lease, and acknowledges nothing
}

func (s *fakeStream) put(key string, record any) (revision uint64) {
	s.t.Helper()
	value, encoded := record.([]byte)
	if !encoded {
		value = encode(s.t, record)
	}
	s.revision++
	s.Put(s.revision, key, value)
	return s.revision
}

func (s *fakeStream) PublishMsg(_ context.Context, m *nats.Msg, _ ...jetstream.PublishOpt) (*jetstream.PubAck, error) {
	key := strings.TrimPrefix(m.Subject, stream.Subject(stream.Users, ""))
	s.writes++
	if err := s.beforeWrite(s.writes, key); err != nil {
		return nil, err
	}
	if s.writes == s.duplicateWrite {
		return &jetstream.PubAck{Sequence: 1, Duplicate: true}, nil
	}
	return &jetstream.PubAck{Sequence: s.put(key, m.Data)}, nil
}

func (s *fakeStream) Access(k bus.UserKey) (*access.Access, error) { return s.State().Access(k) }
func (s *fakeStream) Hold(bus.UserKey) func()                      { return func() {} }
func (s *fakeStream) Lease() (time.Time, bool)                     { return s.T.Add(lease.MaxLease), true }
func (s *fakeStream) Recheck(f func(access.State) error) error     { return f(s.State()) }
func (s *fakeStream) Barrier(context.Context) error                { return nil }
func (s *fakeStream) WaitSeen(context.Context, uint64) error       { return nil }
func (s *fakeStream) LeftSince(time.Time) bool                     { return false }
func (s *fakeStream) Instance() string                             { return "membership-n1" }
func (s *fakeStream) Of(string) lease.Proof                        { return s }
func (s *fakeStream) End()                                         {}

func (*fakeStream) HiddenLeasesEnd(sys.ConnectionLists) (time.Time, bool) { return time.Time{}, false }

func (s *fakeStream) Wait(ctx context.Context, _ uint64, _ time.Time, _ func(lease.Holder, time.Duration)) (lease.Proven, error) {
	if s.neverAcks {
		<-ctx.Done()
		return lease.Proven{Holders: 1}, &lease.Unproven{Waiting: []lease.Holder{{Instance: "authcallout-n2"}}}
	}
	return lease.Proven{}, nil
}

// newTestStore returns a Store with alice, who owns the room ops. No service has a
// lease, so nobody must acknowledge a change.
func newTestStore(t *testing.T) (s *Store, r *fakeStream, alice bus.UserKey) {
	t.Helper()
	r = &fakeStream{t: t, Records: accesstest.New(t)}
	now := func() time.Time { return r.T }
	log := slog.New(slog.DiscardHandler)
	s = &Store{
		core: &storeCore{
			view: r, proofs: r, js: r, log: log, now: now, servers: &serverClient{
				log: log, now: now, nodes: []string{},
				nodesFetchedAt: r.T,
			},
			keyLocks: map[string]*keyLock{}, bucketUsage: map[string]usageSample{},
		},
		caller: Caller{Name: "direct"}, onWait: func(lease.Holder, time.Duration) {},
	}
	alice = newKey(t)
	r.put(alice.Hex(), goodUser(alice, "alice"))
	r.put(access.RoomKey("ops"), bus.Room{V: bus.RoomVersion, ID: "ops", Status: bus.RoomActive, Creator: alice})
	r.put(access.MemberKey("ops", alice), newMembership(s, "ops", alice, bus.Owner))
	return s, r, alice
}

// removedMembership returns the record of a former member of the room ops.
func removedMembership(s *Store, k bus.UserKey) record.Membership {
	return transitionsBy(s.caller, s.State()).Retire(newMembership(s, "ops", k, bus.Owner))
}

func newMembership(s *Store, id bus.RoomID, k bus.UserKey, role bus.RoomRole) record.Membership {
	return transitionsBy(s.caller, s.State()).Add(record.Membership{Room: id, User: k}, role, nil)
}

// A member who is removed while being granted a temporary role ends up with only the temporary role.
func TestTemporaryGrantDoesNotUndoRemoval(t *testing.T) {
	s, r, alice := newTestStore(t)
	r.put(access.MemberKey("ops", alice), newMembership(s, "ops", alice, bus.Reader))
	r.beforeWrite = func(write int, _ string) error {
		if write > 1 {
			return nil
		}
		r.put(access.MemberKey("ops", alice), removedMembership(s, alice))
		return &jetstream.APIError{ErrorCode: jetstream.JSErrCodeStreamWrongLastSequence}
	}
	end := s.core.now().Add(time.Hour)
	_, err := s.AdmitMember(t.Context(), "ops", alice, bus.MemberGrant{Role: bus.Writer, ExpiresAt: &end})
	if m, _, _ := s.State().Membership("ops", alice); err != nil || m.Role != bus.Writer || !sameTime(m.ExpiresAt, &end) {
		t.Errorf("alice is %s until %s, %v", m.Role, formatExpiry(m.ExpiresAt), err)
	}
}

// The removal of a user ends the membership of their new key too if it comes right
// before a rotation revokes the old key, even if the rotation is interrupted then.
func TestRotationKeepsConcurrentRemoval(t *testing.T) {
	errInterrupted := errors.New("cut off here")
	for _, cut := range []int{0, 4} {
		s, r, alice := newTestStore(t)
		next := newKey(t)
		r.beforeWrite = func(write int, key string) error {
			switch {
			case write == 3: // the revoke of the old key
				r.put(access.MemberKey("ops", alice), removedMembership(s, alice))
			case write > 3 && key == next.Hex(): // the new key becomes active
				if m, _, _ := s.State().Membership("ops", next); m.Status != bus.Removed {
					t.Errorf("cut before write %d: the new key is %s", cut, m.Status)
				}
				return errInterrupted
			case write == cut:
				return errInterrupted
			}
			return nil
		}
		for range 2 {
			if _, err := s.RotateUser(t.Context(), alice, next); !errors.Is(err, errInterrupted) {
				t.Fatal(err)
			}
		}
	}
}

// The new key of a rotation also gets the archived rooms. Nobody could add it to them
// later.
func TestRotationKeepsArchivedRooms(t *testing.T) {
	s, r, alice := newTestStore(t)
	next, errInterrupted := newKey(t), errors.New("cut off here")
	r.beforeWrite = func(write int, key string) error {
		if write > 1 && key == next.Hex() { // the memberships are written
			return errInterrupted
		}
		return nil
	}
	for _, room := range []bus.Room{{ID: "kept"}, {ID: "purged", Purged: true}} {
		room.V, room.Status, room.Creator = bus.RoomVersion, bus.RoomArchived, alice
		r.put(access.RoomKey(room.ID), room)
		r.put(access.MemberKey(room.ID, alice), newMembership(s, room.ID, alice, bus.Reader))
	}
	if _, err := s.RotateUser(t.Context(), alice, next); !errors.Is(err, errInterrupted) {
		t.Fatal(err)
	}
	for id, want := range map[bus.RoomID]bus.RoomRole{"ops": bus.Owner, "kept": bus.Reader, "purged": ""} {
		if m, _, _ := s.State().Membership(id, next); m.Role != want || (want != "" && m.Status != bus.Present) {
			t.Errorf("the new key is %s %s of room %s, want %q", m.Status, m.Role, id, want)
		}
	}
}

// Concurrent changes of a user's memberships share a message ID, even in different rooms.
func TestMembershipWritesShareACondition(t *testing.T) {
	s, r, alice := newTestStore(t)
	newest := r.put(access.MemberKey("den", alice), newMembership(s, "den", alice, bus.Writer))
	for _, id := range []bus.RoomID{"ops", "den", "other"} {
		_, own, _ := s.State().Membership(id, alice)
		want := writeCondition{revision: own, dedupID: fmt.Sprintf("%s %d", alice.Hex()[:32], newest)}
		a := s.newAttempt()
		if _, cond := a.beginMembershipWrite(t.Context(), id, alice); cond != want {
			t.Errorf("room %s: %+v, want %+v", id, cond, want)
		}
		a.End()
	}
}

// A write that the stream rejects as a duplicate is not stored, and is retried.
func TestDuplicateWriteIsRetried(t *testing.T) {
	s, r, alice := newTestStore(t)
	r.beforeWrite, r.duplicateWrite = func(int, string) error { return nil }, 1
	_, err := s.SetMember(t.Context(), "ops", alice, bus.Writer)
	if m, _, _ := s.State().Membership("ops", alice); err != nil || m.Role != bus.Writer {
		t.Errorf("alice is %s, %v", m.Role, err)
	}
}

// A removal that names a replaced key is refused, because the user is still in the room
// with the new one.
func TestRemoveMemberRejectsRotatedKey(t *testing.T) {
	s, r, alice := newTestStore(t)
	next := newKey(t)
	r.beforeWrite = func(int, string) error {
		u := goodUser(alice, "alice")
		u.Status, u.RotatedTo = bus.Revoked, &next
		r.put(alice.Hex(), u)
		return nil
	}
	if res, err := s.RemoveMember(t.Context(), "ops", alice); bus.CodeOf(err) != bus.Conflict {
		t.Errorf("%q, %v", res.What, err)
	}
}

// A rotation that is interrupted before it has revoked the old key does not count as a
// change that was made.
func TestUnfinishedRotationIsAnError(t *testing.T) {
	for last, want := range map[int]bus.Code{1: bus.Unavailable, 2: bus.Unavailable, 3: ""} {
		s, r, alice := newTestStore(t)
		ctx, cancel := context.WithCancel(t.Context())
		r.beforeWrite = func(write int, _ string) error {
			if write == last { // a silent service has a lease, and the caller stops waiting for it
				r.neverAcks = true
				cancel()
			}
			return nil
		}
		c, err := ToChange(s.RotateUser(ctx, alice, newKey(t)))
		if bus.CodeOf(err) != want || c.Verified || (err == nil && !strings.HasPrefix(c.What, "gave alice the new key")) {
			t.Errorf("interrupted at write %d: %+v, %v; want %q", last, c, err, want)
		}
	}
}

// A member can use only part of a room's list of deleted messages. Messages that retention has dropped do not count.
func TestMemberLimitOnDeletedMessages(t *testing.T) {
	s, r, alice := newTestStore(t)
	r.beforeWrite = func(int, string) error { return nil }
	bob := newKey(t)
	r.put(bob.Hex(), goodUser(bob, "bob"))
	room := bus.Room{V: bus.RoomVersion, ID: "log", Status: bus.RoomActive, Creator: alice, Durable: true}
	room.Hidden = "1"
	seq := uint64(3)
	for ; len(room.Hidden) < bus.MaxDeletedSetBytes/2; seq += 2 {
		room.Hidden += bus.Sequences(fmt.Sprintf(" %d", seq))
	}
	r.put(access.RoomKey("log"), room)
	r.put(access.MemberKey("log", alice), newMembership(s, "log", alice, bus.Owner))
	r.put(access.MemberKey("log", bob), newMembership(s, "log", bob, bus.Writer))
	for _, step := range []struct {
		who    bus.UserKey
		oldest uint64
		want   bus.Code
	}{{bob, 0, bus.Conflict}, {alice, 0, ""}, {bob, 0, bus.Conflict}, {bob, seq / 2, ""}} {
		seq += 2
		_, err := s.As(Caller{Name: step.who.NKey(), Key: step.who}).HideMessage(t.Context(), "log", seq, step.oldest)
		if now, _, _ := s.State().Room("log"); bus.CodeOf(err) != step.want || now.Hidden.Has(seq) != (step.want == "") {
			t.Errorf("%s hides a message: %v, want %q", s.State().NameOf(step.who), err, step.want)
		}
	}
}

// A node that was offline when a message was deleted may keep it on disk until the node is resynced, even if all nodes
// are online when the command is repeated.
func TestOfflineNodeKeepsDeletedMessageUntilResync(t *testing.T) {
	s, r, alice := newTestStore(t)
	r.beforeWrite = func(int, string) error { return nil }
	r.put(access.RoomKey("log"), bus.Room{
		V: bus.RoomVersion, ID: "log", Status: bus.RoomActive, Creator: alice,
		Durable: true,
	})
	unknown := "Server name unknown at this time (peerID: " + sys.PeerID("n3") + ")"
	for _, step := range []struct {
		what   string
		seq    uint64
		away   []string
		refill string
		want   string
	}{
		{"all there", 1, nil, "", ""},
		{"n3 away", 2, []string{"n3"}, "", "n3"},
		{"n3 back", 2, nil, "", "n3"},
		{"another message", 3, nil, "", ""},
		{"n3 away after a restart of the others", 4, []string{unknown}, "", unknown},
		{"n2 filled", 2, nil, "n2", "n3"},
		{"n3 filled", 2, nil, "n3", ""},
		{"n3 filled, known by its id", 4, nil, "", ""},
	} {
		if step.refill != "" {
			if err := s.MarkRefilled(t.Context(), step.refill); err != nil {
				t.Fatal(err)
			}
		}
		on, err := s.MarkUnerased(t.Context(), "log", step.seq, step.away)
		if err != nil || strings.Join(on, " ") != step.want {
			t.Errorf("%s: %q, %v; want %q", step.what, on, err, step.want)
		}
	}
	if room, _, _ := s.State().Room("log"); room.Unerased != nil {
		t.Errorf("the record keeps %v", *room.Unerased)
	}
}
