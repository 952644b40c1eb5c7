package access

import (
	"math"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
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

// searchState is a position in the search for an order.
type searchState struct {
	modelState
	appliedLeft int // applied requests that have no place in the order yet
	effectsLeft int // how many more requests with an unknown result may change the state
}

// step places one request next in the order, and reports whether it can stand there.
func (s searchState) step(o operation, out result) (searchState, bool) {
	if s.appliedLeft == 0 {
		// Only unknown results remain. They have no end, so those without an effect can all come last.
		return s, true
	}
	next, possible := o.apply(s.modelState)
	if !possible || !o.isAuthorized(s.modelState) {
		return s, false
	}
	switch {
	case out == resultApplied:
		s.appliedLeft--
	case s.effectsLeft > 0 && next != s.modelState:
		s.effectsLeft--
	default:
		return s, false
	}
	s.modelState = next
	return s, true
}

// initialState has three admins, of whom the first has created the room.
func initialState() modelState {
	s := modelState{room: 'o'}
	for i := range modelUserCount {
		s.users[i], s.members[i] = '-', '0'
	}
	s.users[0], s.users[1], s.users[2] = 'A', 'A', 'A'
	s.members[0] = '9'
	return s
}

// findOrder searches for one order that explains a history. The history contains no refusals:
// two Views may learn of a change at different times, so a refusal has no definite
// place in the order.
//
// Each unknown result doubles the search, but few of them are needed to explain the others.
// So the search first lets none of them have an effect, then one, and at last all.
func findOrder(history []porcupine.Operation) porcupine.CheckResult {
	deadline := time.Now().Add(2 * time.Minute)
	unknown := 0
	for _, op := range history {
		if op.Output == resultUnknown {
			unknown++
		}
	}
	for effects := range unknown + 1 {
		timeLeft := time.Until(deadline)
		if timeLeft <= 0 {
			return porcupine.Unknown
		}
		model := porcupine.Model{
			Init: func() any {
				return searchState{modelState: initialState(), appliedLeft: len(history) - unknown, effectsLeft: effects}
			},
			Step: func(state, in, out any) (bool, any) {
				next, ok := state.(searchState).step(in.(operation), out.(result))
				return ok, next
			},
		}
		if verdict := porcupine.CheckOperationsTimeout(model, history, timeLeft); verdict != porcupine.Illegal {
			return verdict
		}
	}
	return porcupine.Illegal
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
		"an effect before its request":    {at(1, 2, operation{1, 3, vRevoke}, resultApplied), at(3, math.MaxInt64, operation{0, 3, vAdd}, resultUnknown)},
		"two effects of one request": {
			at(1, math.MaxInt64, operation{0, 1, vResume}, resultUnknown),
			at(2, 3, operation{0, 1, vSuspend}, resultApplied), at(4, 5, operation{1, 3, vAdd}, resultApplied),
			at(6, 7, operation{0, 1, vSuspend}, resultApplied), at(8, 9, operation{1, 4, vAdd}, resultApplied),
		},
		"an owner made a writer goes on": {
			at(1, 2, operation{1, 0, vJoin}, resultApplied), at(3, 4, operation{1, 0, vDemote}, resultApplied),
			at(5, 6, operation{0, 2, vJoin}, resultApplied),
		},
	} {
		if findOrder(h) != porcupine.Illegal {
			t.Errorf("%s: the model has nothing against it", name)
		}
	}
	for name, h := range map[string][]porcupine.Operation{
		"two revoke each other, one comes through": {at(1, 5, operation{0, 1, vRevoke}, resultApplied), at(6, 9, operation{0, 3, vAdd}, resultApplied)},
		"a demoted admin leaves":                   {at(1, 2, operation{1, 1, vJoin}, resultApplied), at(3, 4, operation{0, 1, vDemote}, resultApplied), at(5, 6, operation{1, 1, vRemove}, resultApplied)},
		"an owner goes on":                         {at(1, 2, operation{1, 0, vDemote}, resultApplied), at(3, 4, operation{0, 2, vJoin}, resultApplied)},
		"a late effect":                            {at(1, math.MaxInt64, operation{0, 3, vAdd}, resultUnknown), at(2, 3, operation{1, 3, vRevoke}, resultApplied)},
	} {
		if findOrder(h) != porcupine.Ok {
			t.Errorf("%s: the model refuses it", name)
		}
	}
}

// TestOrderIsFoundAmongManyUnknownResults has two slow requests that took effect in the reverse
// order of their calls, as when a node hangs. A search must undo its first choice to explain them.
func TestOrderIsFoundAmongManyUnknownResults(t *testing.T) {
	history := []porcupine.Operation{
		{Input: operation{2, 0, vRevoke}, Call: 1, Return: 100, Output: resultApplied},
		{Input: operation{0, 3, vSuspend}, Call: 2, Return: 100, Output: resultApplied},
	}
	for _, v := range []verb{vAdd, vSuspend, vResume, vDemote, vPromote, vJoin, vRemove} {
		for target := range modelUserCount {
			history = append(history, porcupine.Operation{Input: operation{1, target, v}, Call: 3, Return: math.MaxInt64, Output: resultUnknown})
		}
	}
	if verdict := findOrder(history); verdict != porcupine.Ok {
		t.Errorf("the verdict is %s", verdict)
	}
}
