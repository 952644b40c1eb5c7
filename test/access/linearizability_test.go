package access

import (
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"net/http"
	"sync"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// TestLinearizable has admins change each other and a room through all three nodes at
// once, while processes are killed and paused. One order of the changes must explain
// all responses. An active admin must remain, and nobody may be admitted after their
// revoke has returned.
func TestLinearizable(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	const rounds, faults = 60, 3
	w := newWorld(t, cluster.Options{})
	checked := 0
	for n := range rounds {
		r := w.newLinearizabilityRun(n)
		var wg sync.WaitGroup
		ctx, cancel := context.WithCancel(t.Context())
		wg.Go(func() { r.injectFaults(ctx, faults) })
		r.makeRandomChanges()
		cancel()
		wg.Wait()
		w.WaitHealthy(time.Minute)
		checked += r.check()
	}
	t.Logf("%d rounds, %d answers in one order", rounds, checked)
}

// linearizabilityRun is one round, with its users, its room and its history.
type linearizabilityRun struct {
	*world
	n      int
	people [modelUserCount]*team.Person
	room   bus.RoomID

	mu           sync.Mutex
	history      []porcupine.Operation
	revokedAt    [modelUserCount]time.Time // when the first revoke of each user returned
	resultCounts map[result]int
}

// newLinearizabilityRun creates the three admins of the model and suspends the admin of the
// world. The model would be wrong if there were another active admin.
func (w *world) newLinearizabilityRun(n int) *linearizabilityRun {
	w.T.Helper()
	r := &linearizabilityRun{world: w, n: n, room: bus.RoomID(fmt.Sprintf("lin-%d", n)), resultCounts: map[result]int{}}
	for i := range r.people {
		r.people[i] = team.NewPerson(w.T, fmt.Sprintf("lin-%d-%d", n, i))
	}
	ctx := w.T.Context()
	if n > 0 { // revoke the admins of the previous round, whom the model does not know
		w.Must(w.Store.ResumeUser(ctx, w.Admin.Key()))
		for _, u := range w.CurrentView().State().Users() {
			if u.Key != w.Admin.Key() && u.Role == bus.Admin && u.Status != bus.Revoked {
				w.Must(w.Store.RevokeUser(ctx, u.Key))
			}
		}
	}
	for i := range 3 {
		w.Must(w.Store.AddUser(ctx, r.people[i].Key(), bus.Handle(r.people[i].Name), bus.Admin))
	}
	w.AddRoom(r.room, r.people[0], bus.RoomOptions{})
	w.Must(w.Store.SuspendUser(ctx, w.Admin.Key()))
	return r
}

// makeRandomChanges makes random changes as each admin, all at once.
func (r *linearizabilityRun) makeRandomChanges() {
	var wg sync.WaitGroup
	for caller := range 3 {
		for worker := range 2 {
			wg.Go(func() {
				rnd := rand.New(rand.NewPCG(uint64(r.n), uint64(caller*2+worker)))
				verbs := []verb{
					vAdd, vAdd, vAdd, vRevoke, vSuspend, vSuspend, vResume, vResume, vResume, vResume,
					vDemote, vPromote, vPromote, vPromote, vJoin, vJoin, vJoin, vRemove, vRemove, vRemove, vArchive,
				}
				for range 16 {
					o := operation{caller, rnd.IntN(modelUserCount), verbs[rnd.IntN(len(verbs))]}
					r.do(o, rnd.IntN(3), caller*2+worker)
					<-time.After(time.Duration(rnd.IntN(200)) * time.Millisecond) // so that faults happen between the requests
				}
			})
		}
	}
	wg.Go(func() { r.tryRandomLogins() })
	wg.Wait()
}

// do makes one request. It adds the request to the history, with its times and its
// result, unless it was refused.
func (r *linearizabilityRun) do(o operation, node, worker int) {
	who := r.people[o.target].Key().NKey()
	method, path, body := http.MethodPost, "/v1/users/"+who+"/"+string(o.verb), []byte(nil)
	switch o.verb {
	case vAdd:
		path = "/v1/users"
		body = fmt.Appendf(nil, `{"sign_pub":%q,"handle":%q,"role":"admin"}`, who, r.people[o.target].Name)
	case vDemote, vPromote:
		role := map[verb]bus.Role{vDemote: bus.Member, vPromote: bus.Admin}[o.verb]
		method, path, body = http.MethodPatch, "/v1/users/"+who, fmt.Appendf(nil, `{"role":%q}`, role)
	case vJoin:
		method = http.MethodPut
		path = "/v1/rooms/" + string(r.room) + "/members/" + who
		body = []byte(`{"role":"writer"}`)
	case vRemove:
		method, path = http.MethodDelete, "/v1/rooms/"+string(r.room)+"/members/"+who
	case vArchive:
		method, path = http.MethodDelete, "/v1/rooms/"+string(r.room)
	}
	ctx, cancel := context.WithTimeout(r.T.Context(), 20*time.Second)
	defer cancel()
	began := time.Now()
	// The SDK would repeat a request after a lost response. It could then report a
	// refusal although the first request had its effect.
	response, err := r.API(1+node, r.people[o.caller]).Send(ctx, team.Request{Method: method, Path: path, Body: body})
	ended := time.Now()
	out := outcomeOf(response, err)
	if err == nil && response.Status >= 500 && response.Status != http.StatusServiceUnavailable {
		r.T.Errorf("%s %s: %s", method, path, response)
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	r.resultCounts[out]++
	if out == resultRejected {
		return
	}
	op := porcupine.Operation{ClientId: worker, Input: o, Call: began.UnixNano(), Output: out, Return: ended.UnixNano()}
	if out == resultUnknown {
		op.Return = math.MaxInt64 // it may take effect at any time from now on
		op.ClientId = 1000 + len(r.history)
	}
	r.history = append(r.history, op)
	if out == resultApplied && o.verb == vRevoke && r.revokedAt[o.target].IsZero() {
		r.revokedAt[o.target] = ended
	}
}

// outcomeOf returns the result that a response proves.
func outcomeOf(a *team.Response, err error) result {
	switch {
	case err != nil:
		return resultUnknown
	case a.Status < 300 && a.Status != http.StatusAccepted:
		return resultApplied
	case a.Status == http.StatusAccepted: // committed, but a service may still decide on the old state
		return resultUnknown
	case a.Status == http.StatusServiceUnavailable && a.Header.Get(protocol.EffectHeader) != protocol.EffectNone:
		return resultUnknown
	}
	return resultRejected
}

// tryRandomLogins connects random users. None may be admitted after their revoke has returned.
func (r *linearizabilityRun) tryRandomLogins() {
	rnd := rand.New(rand.NewPCG(uint64(r.n), 99))
	for range 40 {
		i := rnd.IntN(modelUserCount)
		r.mu.Lock()
		closed := r.revokedAt[i]
		r.mu.Unlock()
		v, _ := r.TryLogin(1+rnd.IntN(3), r.people[i])
		if v == team.LoginAccepted && !closed.IsZero() {
			r.T.Errorf("round %d: %s was admitted after a revoke had returned at %s", r.n, r.people[i].Name, closed)
		}
	}
}

// injectFaults kills or pauses random services, one fault after another, and starts them
// again. When ctx ends, the remaining faults are short.
func (r *linearizabilityRun) injectFaults(ctx context.Context, faults int) {
	rnd := rand.New(rand.NewPCG(uint64(r.n), 7))
	for range faults {
		node := 1 + rnd.IntN(3)
		services := [][]cluster.Service{{cluster.Membership}, nil, {cluster.Authcallout}, {cluster.NATS}}[rnd.IntN(4)]
		kill := rnd.IntN(2) == 0
		r.T.Logf("round %d: node %d, %v, killed %t", r.n, node, services, kill)
		if kill {
			r.Kill(node, services...)
		} else {
			r.Pause(node, services...)
		}
		select {
		case <-ctx.Done():
		case <-time.After(time.Duration(500+rnd.IntN(2500)) * time.Millisecond):
		}
		r.Resume(node, services...)
		r.StartNode(node, services...)
	}
}

// check fails the test unless one order explains the whole history and an active admin
// remains. It returns the length of the history.
func (r *linearizabilityRun) check() int {
	r.T.Helper()
	if verdict := findOrder(r.history); verdict != porcupine.Ok {
		for _, op := range r.history {
			o := op.Input.(operation)
			r.T.Logf("[%d, %d] %d: %s %d = %d", op.Call, op.Return, o.caller, o.verb, o.target, op.Output)
		}
		if verdict == porcupine.Unknown {
			r.T.Errorf("round %d: the search for an order of these answers ran out of time", r.n)
		} else {
			r.T.Errorf("round %d: no order explains these answers", r.n)
		}
	}
	left := 0
	for _, u := range r.CurrentView().State().Users() {
		if u.Role == bus.Admin && u.Status == bus.Active {
			left++
		}
	}
	if left == 0 {
		r.T.Errorf("round %d: no active admin is left", r.n)
	}
	r.T.Logf("round %d: %d done, %d unknown, %d refused at once", r.n, r.resultCounts[resultApplied],
		r.resultCounts[resultUnknown], r.resultCounts[resultRejected])
	return len(r.history)
}
