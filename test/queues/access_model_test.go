package queues

import (
	"math/rand/v2"
	"net/http"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// modelMember is all that decides what a user may do with the queues of a room.
type modelMember struct {
	role                   bus.RoomRole // empty: not a member
	isLimited, isSuspended bool
}

// status returns the status of a request for an operation that any member may use, or only owners. success is what it returns then.
func (m modelMember) status(needsOwner bool, success int) int {
	switch {
	case m.isSuspended:
		return http.StatusUnauthorized
	case m.role == "":
		return http.StatusNotFound
	case m.isLimited, needsOwner && m.role != bus.Owner:
		return http.StatusForbidden
	}
	return success
}

// An admin changes a user's access at random. As soon as a change is confirmed, every node allows exactly the operations on queues
// and consumers that the model does.
func TestQueueAccessModel(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newWorld(t, cluster.Options{})
	w.addQueue(w.addRoom("model", smallJobRoom), "work")
	user, random := w.AddUser("user"), rand.New(rand.NewPCG(tier.Seed(t), 3))
	all := map[string]any{"all": true}
	var m modelMember
	for range 60 {
		var command string
		switch role := []bus.RoomRole{bus.Reader, bus.Writer, bus.Owner}[random.IntN(3)]; {
		case m.isSuspended:
			command = "user resume user"
			m.isSuspended = false
		case random.IntN(6) == 0:
			command = "user suspend user"
			m.isSuspended = true
		case random.IntN(5) == 0 && m.role != "":
			command = "room remove model user"
			m = modelMember{}
		case random.IntN(3) == 0 && role != bus.Owner:
			command = "room add model user --subscribe work --role " + string(role)
			m = modelMember{role: role, isLimited: true}
		default:
			command = "room add model user --all-topics --role " + string(role)
			m = modelMember{role: role}
		}
		t.Log(command)
		w.run(w.Admin, 0, "", strings.Fields(command+" --yes")...)
		for _, r := range []struct {
			method, path string
			body         any
			needsOwner   bool
		}{
			{"GET", "queues", nil, false},
			{"GET", "queues/work", nil, false},
			{"GET", "queues/work/jobs", nil, false},
			{"GET", "queues/work/dead-letters", nil, false},
			{"GET", "consumers", nil, true},
			{"POST", "queues/work/pause", nil, true},
			{"POST", "queues/work/resume", nil, true},
			{"POST", "queues/work/purge", nil, true},
			{"POST", "queues/work/dead-letters/retry", all, true},
			{"POST", "queues/work/dead-letters/discard", all, true},
		} {
			w.API(random.IntN(3)+1, user).Want(t, m.status(r.needsOwner, http.StatusOK), r.method, "/v1/rooms/model/"+r.path, r.body)
		}
		w.API(random.IntN(3)+1, user).Want(t, m.status(true, http.StatusNotFound), "DELETE", "/v1/rooms/model/consumers/shared-none", nil)
	}
}
