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
	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// modelUserCount is the number of users in the model of the admins' changes.
const modelUserCount = 5

// modelState is the state of the model. A user is - (unknown), A or M (active admin or
// member), a or m (the same, suspended) or R (revoked). A membership is 0 (never), 1
// (writer), 9 (owner) or 2 (removed). The room is o (open) or x (archived).
type modelState struct {
	users, members [modelUserCount]byte
	room           byte
}

type verb string

const (
	vAdd     verb = "add"
	vRevoke  verb = "revoke"
	vSuspend verb = "suspend"
	vResume  verb = "resume"
	vDemote  verb = "demote"
	vPromote verb = "promote"
	vJoin    verb = "join"
	vRemove  verb = "remove"
	vArchive verb = "archive"
)

// operation is one request. caller and target are slots.
type operation struct {
	caller, target int
	verb           verb
}

// result is the outcome of a request, as far as the caller knows it.
type result int

const (
	resultApplied  result = iota // the change is in effect, by this request or an earlier one
	resultUnknown                // no answer, or an answer that leaves the effect open
	resultRejected               // refused before anything was written
)

func (s modelState) admins() (n int) {
	for _, u := range s.users {
		if u == 'A' {
			n++
		}
	}
	return n
}

// apply is the sequential specification. It returns the state after an operation, and
// whether the operation is possible.
func (o operation) apply(s modelState) (modelState, bool) {
	u := s.users[o.target]
	set := func(b byte) (modelState, bool) { s.users[o.target] = b; return s, true }
	last := u == 'A' && s.admins() == 1
	switch o.verb {
	case vAdd:
		if u != '-' {
			return s, false
		}
		return set('A')
	case vRevoke:
		if last || u == '-' {
			return s, false
		}
		return set('R')
	case vSuspend:
		if last || u == '-' || u == 'R' {
			return s, false
		}
		return set(u | 0x20)
	case vResume:
		if u == '-' || u == 'R' {
			return s, false
		}
		return set(u &^ 0x20)
	case vDemote:
		if last || u == '-' || u == 'R' {
			return s, false
		}
		return set('M' | u&0x20)
	case vPromote:
		if u == '-' || u == 'R' {
			return s, false
		}
		return set('A' | u&0x20)
	case vJoin:
		if s.room != 'o' || u == '-' || u == 'R' {
			return s, false
		}
		s.members[o.target] = '1'
		return s, true
	case vRemove:
		if s.members[o.target] == '0' {
			return s, false
		}
		s.members[o.target] = '2'
		return s, true
	case vArchive:
		s.room = 'x'
		return s, true
	}
	panic(o.verb)
}

// isAuthorized reports whether the caller has the right to an operation. An active admin may do
// everything. An active member may change a room that they own, and leave any room.
func (o operation) isAuthorized(s modelState) bool {
	switch s.users[o.caller] {
	case 'A':
		return true
	case 'M':
		owner := s.members[o.caller] == '9'
		switch o.verb {
		case vJoin, vArchive:
			return owner
		case vRemove:
			return owner || o.caller == o.target
		}
	}
	return false
}

// adminModel returns the model that the responses must match. It contains no refusals:
// two Views may learn of a change at different times, so a refusal has no definite
// place in the order.
func adminModel() porcupine.Model {
	m := porcupine.NondeterministicModel{
		Init: func() []any {
			s := modelState{room: 'o'}
			for i := range modelUserCount {
				s.users[i], s.members[i] = '-', '0'
			}
			s.users[0], s.users[1], s.users[2] = 'A', 'A', 'A'
			s.members[0] = '9' // the creator of the room
			return []any{s}
		},
		Step: func(state, in, out any) []any {
			s, o := state.(modelState), in.(operation)
			next, can := o.apply(s)
			may := can && o.isAuthorized(s) // a caller without the right changes nothing
			switch {
			case out.(result) == resultUnknown && may:
				return []any{s, next}
			case out.(result) == resultUnknown:
				return []any{s}
			case may:
				return []any{next}
			}
			return nil
		},
		DescribeOperation: func(in, out any) string {
			o := in.(operation)
			return fmt.Sprintf("%d: %s %d = %d", o.caller, o.verb, o.target, out)
		},
	}
	return m.ToModel()
}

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
	case a.Status == http.StatusServiceUnavailable && a.Header.Get(bus.EffectHeader) != bus.EffectNone:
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
	verdict, info := porcupine.CheckOperationsVerbose(adminModel(), r.history, 2*time.Minute)
	if verdict != porcupine.Ok {
		file := r.Dir + "/history.html"
		_ = porcupine.VisualizePath(adminModel(), info, file)
		for _, op := range r.history {
			o := op.Input.(operation)
			r.T.Logf("[%d, %d] %d: %s %d = %d", op.Call, op.Return, o.caller, o.verb, o.target, op.Output)
		}
		r.T.Errorf("round %d: no order explains these answers: %s", r.n, verdict)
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

// TestModelRejectsImpossibleHistories checks the model itself. It must refuse impossible histories and
// accept possible ones.
func TestModelRejectsImpossibleHistories(t *testing.T) {
	at := func(call, ret int64, o operation, out result) porcupine.Operation {
		return porcupine.Operation{ClientId: int(call), Input: o, Call: call, Output: out, Return: ret}
	}
	for name, h := range map[string][]porcupine.Operation{
		"two adds of one key": {at(1, 5, operation{0, 3, vAdd}, resultApplied), at(2, 6, operation{1, 3, vAdd}, resultApplied)},
		"all admins revoke each other": {
			at(1, 9, operation{0, 1, vRevoke}, resultApplied), at(2, 8, operation{1, 2, vRevoke}, resultApplied),
			at(3, 7, operation{2, 0, vRevoke}, resultApplied),
		},
		"a change by one who was revoked": {at(1, 2, operation{0, 1, vRevoke}, resultApplied), at(3, 4, operation{1, 3, vAdd}, resultApplied)},
		"a member of an archived room":    {at(1, 2, operation{0, 0, vArchive}, resultApplied), at(3, 4, operation{0, 1, vJoin}, resultApplied)},
		"a demoted admin removes another": {at(1, 2, operation{1, 2, vJoin}, resultApplied), at(3, 4, operation{0, 1, vDemote}, resultApplied), at(5, 6, operation{1, 2, vRemove}, resultApplied)},
		"an owner made a writer goes on": {
			at(1, 2, operation{1, 0, vJoin}, resultApplied), at(3, 4, operation{1, 0, vDemote}, resultApplied),
			at(5, 6, operation{0, 2, vJoin}, resultApplied),
		},
	} {
		if porcupine.CheckOperations(adminModel(), h) {
			t.Errorf("%s: the model has nothing against it", name)
		}
	}
	for name, h := range map[string][]porcupine.Operation{
		"two revoke each other, one comes through": {at(1, 5, operation{0, 1, vRevoke}, resultApplied), at(6, 9, operation{0, 3, vAdd}, resultApplied)},
		"a demoted admin leaves":                   {at(1, 2, operation{1, 1, vJoin}, resultApplied), at(3, 4, operation{0, 1, vDemote}, resultApplied), at(5, 6, operation{1, 1, vRemove}, resultApplied)},
		"an owner goes on":                         {at(1, 2, operation{1, 0, vDemote}, resultApplied), at(3, 4, operation{0, 2, vJoin}, resultApplied)},
		"a late effect":                            {at(1, math.MaxInt64, operation{0, 3, vAdd}, resultUnknown), at(2, 3, operation{1, 3, vRevoke}, resultApplied)},
	} {
		if !porcupine.CheckOperations(adminModel(), h) {
			t.Errorf("%s: the model refuses it", name)
		}
	}
}
