package api

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/audit"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestInterrupted pauses, stops and kills services during changes.
func TestInterrupted(t *testing.T) {
	tier.Slow(t, tier.Timed)
	t.Parallel()
	w := newWorld(t, cluster.Options{Long: true, Points: true, Lease: cluster.ShortLease})
	w.AddRoom("ops", w.Admin, bus.RoomOptions{})
	for _, s := range []struct {
		name string
		test func(*world, *testing.T)
	}{
		{"resumed service changes nothing", (*world).testResumedServiceChangesNothing},
		{"revoke stops delayed requests", (*world).testRevokeStopsDelayedRequests},
		{"acknowledged changes survive kills", (*world).testAcknowledgedChangesSurviveKills},
		{"no quorum fails closed", (*world).testNoQuorumFailsClosed},
		{"in flight", (*world).checkShutdownDuringChange}, // last, because it deletes the audit
	} {
		t.Run(s.name, func(t *testing.T) {
			s.test(&world{w.In(t)}, t)
		})
	}
}

// delayChanges makes the service of node 1 wait before each change, after the
// authorization.
func (w *world) delayChanges(by time.Duration) {
	w.T.Helper()
	w.SetEnv(1, cluster.Membership, "UNIBUS_DELAY_MUTATE", by.String())
	w.Term(1, cluster.Membership)
	w.StartNode(1, cluster.Membership)
	w.WaitHealthy(time.Minute, 1)
}

// A service is paused for longer than its lease, right before it makes the changes of
// an admin. This admin is revoked meanwhile, and the revoke returns when the lease has
// ended. The service resumes with an outdated state, and must change nothing.
func (w *world) testResumedServiceChangesNothing(t *testing.T) {
	rounds := 1
	if cluster.Full {
		rounds = 10
	}
	const pause = 4 * time.Second
	w.delayChanges(pause)
	defer w.delayChanges(0)
	for n := range rounds {
		handle := fmt.Sprintf("boss-%d", n)
		boss := team.NewPerson(t, handle)
		w.API(2, w.Admin).Want(t, http.StatusCreated, "POST", "/v1/users",
			jsonObject{"sign_pub": boss.Key().NKey(), "handle": handle, "role": "admin"})
		var asked sync.WaitGroup
		requests := []team.Request{
			{Method: "POST", Path: "/v1/users", Body: mustJSON(t, jsonObject{"sign_pub": team.NewPerson(t, "x").Key().Hex(), "handle": "friend", "role": "admin"})},
			{Method: "PUT", Path: "/v1/rooms/ops/members/" + handle, Body: []byte(`{"role":"owner"}`)},
			{Method: "PATCH", Path: "/v1/rooms/ops", Body: []byte(`{"description":"of a revoked admin"}`)},
			{Method: "POST", Path: "/v1/rooms", Body: []byte(`{"room":"back-door"}`)},
			{Method: "POST", Path: "/v1/invites", Body: []byte(`{"role":"admin"}`)},
		}
		for _, q := range requests {
			asked.Go(func() {
				r, err := w.API(1, boss).Send(t.Context(), q)
				if err != nil || (r.Status != http.StatusUnauthorized && r.Status != http.StatusServiceUnavailable) {
					t.Errorf("%s %s by a revoked admin: %v %v", q.Method, q.Path, r, err)
				}
			})
		}
		cluster.WaitWithin(t, pause, "the attempts", func() error {
			var p struct{ Records []bus.AuditRecord }
			w.API(2, w.Admin).Want(t, 200, "GET", "/v1/audit?kind=attempt&actor="+handle, nil).Decode(t, &p)
			if len(p.Records) != len(requests) {
				return fmt.Errorf("%d attempts", len(p.Records))
			}
			return nil
		})
		w.Pause(1, cluster.Membership)
		c := w.API(2, w.Admin).Want(t, 200, "POST", "/v1/users/"+handle+"/revoke", nil).Change(t)
		if !c.Verified || !slices.Contains(c.Expired, "membership-n1") {
			t.Errorf("the lease of the stopped service was not waited out: %+v", c)
		}
		before := w.records(t, 2)
		w.Resume(1, cluster.Membership)
		asked.Wait()
		if after := w.records(t, 2); after != before {
			t.Errorf("after the revoke\n%s\nbecame\n%s", before, after)
		}
		w.WaitHealthy(time.Minute, 1)
	}
}

// job is a series of changes that one worker requests, and their results.
type job struct {
	p      *team.Person
	handle bus.Handle
	room   bus.RoomID
	acked  [4]bool // add, create, set, suspend
	errs   [4]error
}

// One service after the other is killed while clients request changes from all of
// them. Each acknowledged change is stored. Each other one is stored completely, or
// not at all, or can be completed by repeating it. Nothing is stored twice, and the
// audit has an attempt for every stored change.
func (w *world) testAcknowledgedChangesSurviveKills(t *testing.T) {
	const jobs, workers = 50, 4 // each job has four changes
	api := w.SDK(t, w.Admin)
	all := make([]*job, jobs)
	for n := range all {
		all[n] = &job{
			p: team.NewPerson(t, fmt.Sprintf("k-%d", n)), handle: bus.Handle(fmt.Sprintf("k-%d", n)),
			room: bus.RoomID(fmt.Sprintf("k-%d", n)),
		}
	}
	var begun atomic.Int64
	ctx, cancel := context.WithTimeout(t.Context(), 4*time.Minute)
	defer cancel()
	create := func(j *job) (bus.Change, error) {
		return api.CreateRoom(ctx, bus.NewRoom{Room: j.room, Owner: j.p.Key().NKey()})
	}
	work := make(chan *job, jobs)
	for _, j := range all {
		work <- j
	}
	close(work)
	var working sync.WaitGroup
	for range workers {
		working.Go(func() {
			for j := range work {
				for i, step := range []func() (bus.Change, error){
					func() (bus.Change, error) { return api.AddUser(ctx, j.p.Key(), j.handle, bus.Member) },
					func() (bus.Change, error) { return create(j) },
					func() (bus.Change, error) {
						return api.SetMember(ctx, "ops", j.p.Key().NKey(), bus.Writer)
					},
					func() (bus.Change, error) { return api.SuspendUser(ctx, j.p.Key().NKey()) },
				} {
					begun.Add(1)
					_, j.errs[i] = step()
					j.acked[i] = j.errs[i] == nil // committed, proven or not
				}
			}
		})
	}
	kills := []int64{20, 100}
	if cluster.Full {
		kills = []int64{20, 50, 80, 110, 140, 170}
	}
	for k, at := range kills {
		node := 1 + k%3
		reached := func(n int64) func() error {
			return func() error {
				if b := begun.Load(); b < n {
					return fmt.Errorf("%d changes", b)
				}
				return nil
			}
		}
		cluster.WaitFor(t, 2*time.Minute, fmt.Sprintf("%d changes", at), reached(at))
		w.Kill(node, cluster.Membership)
		cluster.WaitFor(t, 2*time.Minute, "changes without that service", reached(at+5))
		w.StartNode(node, cluster.Membership)
		w.WaitHealthy(time.Minute, node)
	}
	working.Wait()
	w.WaitHealthy(time.Minute)

	v := w.CurrentView()
	attempts := map[string]bool{}
	for _, r := range (&auditWorld{world: w}).queryAll(t, bus.AuditQuery{Kind: bus.AuditAttempt, Limit: 500}) {
		attempts[r.Action+" "+string(r.Room)+" "+r.User] = true
	}
	attempted := func(action string, room bus.RoomID, user string) {
		t.Helper()
		if !attempts[action+" "+string(room)+" "+user] {
			t.Errorf("the audit has no attempt of %s %s %s, and it is done", action, room, user)
		}
	}
	users, rooms := w.CountRevisions(t, stream.Users, "*"), w.CountRevisions(t, stream.Rooms, "*")
	acked, lost, unfinished := 0, 0, 0
	for _, j := range all {
		for i, ok := range j.acked {
			if ok {
				acked++
			} else if lost++; !slices.Contains([]bus.Code{bus.Unavailable, bus.NotFound, bus.Conflict}, bus.CodeOf(j.errs[i])) {
				t.Errorf("%s: %v", j.handle, j.errs[i])
			}
		}
		u, _, known := v.State().User(j.p.Key())
		m, _, member := v.State().Membership("ops", j.p.Key())
		r, _, made := v.State().Room(j.room)
		o, _, owned := v.State().Membership(j.room, j.p.Key())
		switch {
		case j.acked[0] && !known, j.acked[3] && u.Status != bus.Suspended, j.acked[2] && !member, j.acked[1] && (!made || !owned):
			t.Errorf("%s: acknowledged %v, and lost: user %+v, member %v, room %v, owner %v", j.handle, j.acked, u, member, made, owned)
		case known && (u.Handle != j.handle || u.Role != bus.Member), member && (m.Role != bus.Writer || m.Status != bus.Present),
			made && (r.Creator != j.p.Key() || r.Status != bus.RoomActive), owned && o.Role != bus.Owner, owned &&
				!made, (member || owned) && !known:
			t.Errorf("%s: half done: user %+v, member %+v, room %+v, owner %+v", j.handle, u, m, r, o)
		}
		if made && !owned { // nobody can use this room yet; repeating the call completes it
			unfinished++
			if _, err := create(j); err != nil {
				t.Errorf("finish %s: %v", j.room, err)
			}
		}
		if known {
			attempted("user.add", "", j.p.Key().NKey())
			if n := users[j.p.Key().Hex()]; u.Status == bus.Active && n != 1 {
				t.Errorf("%s was written %d times", j.handle, n)
			}
		}
		if made {
			attempted("room.create", j.room, j.p.Key().NKey())
			if n := rooms[string(j.room)]; n != 1 {
				t.Errorf("room %s was written %d times", j.room, n)
			}
		}
		if member {
			attempted("room.member.set", "ops", j.p.Key().NKey())
		}
	}
	names := map[bus.Handle]bus.UserKey{}
	for _, u := range v.State().Users() {
		if other, twice := names[u.Handle]; twice {
			t.Errorf("%s and %s are both %s", other, u.Key, u.Handle)
		}
		names[u.Handle] = u.Key
	}
	if acked < jobs {
		t.Errorf("%d acknowledged, %d not: the test shows little", acked, lost)
	}
	t.Logf("%d acknowledged, %d not, %d rooms to be finished", acked, lost, unfinished)
	cluster.WaitFor(t, 20*time.Second, "the audit to be whole", func() error {
		report, err := audit.Verify(ctx, w.Ops(), nil)
		if err == nil && !report.OK {
			err = errors.New(fmt.Sprint(report.Findings))
		}
		return err
	})
}
