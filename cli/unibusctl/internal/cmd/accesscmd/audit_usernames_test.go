package accesscmd

import (
	"fmt"
	"slices"
	"testing"

	"unibus.internal/bus"
)

// One lookup covers all expected keys, and no key is looked up twice, even if it has no name.
func TestUsernamesAreLookedUpInBatches(t *testing.T) {
	var lookups [][]string
	r := &usernameResolver{known: map[string]bus.Handle{}, pending: map[string]bool{}}
	r.lookUp = func(nkeys []string) map[string]bus.Handle {
		lookups = append(lookups, slices.Sorted(slices.Values(nkeys)))
		return map[string]bus.Handle{"UA": "ann", "UC": "carol"}
	}

	r.expect([]bus.AuditRecord{{Actor: "UA", User: "UB"}, {Actor: "UA"}})
	if len(lookups) > 0 {
		t.Fatal("names were looked up before any was needed")
	}
	names := []string{r.usernameOf("UA"), r.usernameOf("UB"), r.usernameOf(""), r.usernameOf("UC"), r.usernameOf("UB")}
	if got, want := fmt.Sprint(names, lookups), "[ann UB  carol UB] [[UA UB] [UC]]"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}
