package client

import (
	"fmt"
	"io"
	"net/http"
	"sync/atomic"
	"testing"

	"unibus.internal/bus"
)

// A user in so many encrypted rooms that their admissions don't fit into one request can still replace a leaked key.
func TestReplaceKeyWithTooManyAdmissions(t *testing.T) {
	const maxBody = 1 << 10 // lower than a real node's, because the fake one can't verify a body above that
	var rotations atomic.Int32
	node := newFakeNode(t, func(w http.ResponseWriter, r *http.Request) {
		if r.ContentLength > maxBody {
			writeProblem(w, http.StatusRequestEntityTooLarge, bus.Invalid, "the body is too large", "")
			return
		}
		rotations.Add(1)
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, `{"verified":true}`)
	})
	c := node.client(t, newIdentity(t))
	defer c.Close()

	admissions := map[bus.RoomID][]byte{}
	for i := range 10 {
		admissions[bus.RoomID(fmt.Sprint("room-", i))] = make([]byte, 200)
	}
	if _, err := c.ReplaceKey(t.Context(), "ann", newIdentity(t).Key(), admissions); err != nil || rotations.Load() != 1 {
		t.Errorf("%d rotations: %v", rotations.Load(), err)
	}
}
