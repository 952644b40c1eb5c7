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

	roles := []string{"writer", "reader"}
	granted := 0
	response := owner.Do(t, "PUT", bob, jsonObject{"role": roles[0]})
	for ; response.Status == http.StatusOK && granted < 3000; response = owner.Do(t, "PUT", bob, jsonObject{"role": roles[granted%2]}) {
		granted++
	}
	if response.Status != http.StatusTooManyRequests || response.Header.Get("Retry-After") == "" || granted < 2499 {
		t.Fatalf("after %d changes: %s", granted, response)
	}
	if members := owner.Want(t, http.StatusOK, "GET", "/v1/rooms/ops/members", nil); strings.Contains(string(members.Body), `"`+roles[granted%2]+`"`) {
		t.Errorf("the rejected change was made: %s", members)
	}

	owner.Want(t, http.StatusOK, "DELETE", bob, nil)
	w.AdminClient.MustChange(t, "PUT", bob, jsonObject{"role": "reader"})
	log := &auditWorld{world: &world{w.World.World}}
	cluster.WaitFor(t, time.Minute, "an entry for each change", func() error {
		entries := log.queryAll(t, bus.AuditQuery{Access: true, Actor: w.Alice.Key().NKey(), Action: "room.member.*", Result: "ok"})
		if len(entries) != granted+1 {
			return fmt.Errorf("%d entries for %d changes", len(entries), granted+1)
		}
		return nil
	})
}
