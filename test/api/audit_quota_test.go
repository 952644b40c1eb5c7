package api

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/tier"
)

// Each of a member's grants is in the log of access changes, until the next one is rejected with status 429 and changes nothing.
// The member can then still remove access, and an admin can still give it.
func TestGrantsBeyondAuditQuotaAreRejected(t *testing.T) {
	tier.Long(t)
	t.Parallel()
	w := newAPIWorld(t, cluster.Options{Env: map[cluster.Service]map[string]string{
		cluster.Membership: {"UNIBUS_RATE_KEY": "100000:100000", "UNIBUS_RATE_ADDRESS": "100000:100000"},
	}})
	const bob = "/v1/rooms/ops/members/bob"
	owner := w.API(1, w.Alice)
	owner.Want(t, http.StatusCreated, "POST", "/v1/rooms", jsonObject{"room": "ops"})
	w.AdminClient.MustChange(t, "PUT", bob, jsonObject{"role": "reader"})

	// Additions to rooms have lower limits of their own, so use up the quota by allowing and forbidding bob to add the owner to rooms.
	consents := []jsonObject{{"users": []string{"bob"}, "rooms": []string{}}, {"users": []string{}, "rooms": []string{}}}
	changes := 1 // the room
	for ; changes < 3000; changes++ {
		if response := owner.Do(t, "PUT", "/v1/me/consent", consents[(changes+1)%2]); response.Status != http.StatusOK {
			t.Logf("after %d changes: %s", changes, response)
			break
		}
	}
	response := owner.Do(t, "PUT", bob, jsonObject{"role": "writer"})
	if response.Status != http.StatusTooManyRequests || response.Header.Get("Retry-After") == "" || changes < 2500 {
		t.Fatalf("after %d changes: %s", changes, response)
	}
	if members := owner.Want(t, http.StatusOK, "GET", "/v1/rooms/ops/members", nil); strings.Contains(string(members.Body), `"writer"`) {
		t.Errorf("the rejected change was made: %s", members)
	}

	owner.Want(t, http.StatusOK, "DELETE", bob, nil)
	w.AdminClient.MustChange(t, "PUT", bob, jsonObject{"role": "reader"})
	log := &auditWorld{world: &world{w.World.World}}
	cluster.WaitFor(t, time.Minute, "an entry for each change", func() error {
		entries := log.queryAll(t, bus.AuditQuery{Access: true, Actor: w.Alice.Key().NKey()})
		if len(entries) != changes+1 {
			return fmt.Errorf("%d entries for %d changes", len(entries), changes+1)
		}
		return nil
	})
}
