package change

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// The limits count a person's forwarders, whichever of their keys has them, and each forwarder once.
func TestForwarderQuotaFollowsThePerson(t *testing.T) {
	key := func(person, generation int) bus.UserKey { return bus.UserKey{byte(person), byte(generation)} }
	firstKey := func(k bus.UserKey) bus.UserKey { return bus.UserKey{k[0]} }
	records := func(person, generations, names int) (all []bus.ForwardInfo) {
		for generation := range generations {
			for n := range names {
				f := bus.Forward{User: key(person, generation), Room: "log", Name: bus.HookName(fmt.Sprint("f", n))}
				all = append(all, bus.ForwardInfo{Forward: f})
			}
		}
		return all
	}
	var fullCluster []bus.ForwardInfo
	for person := 2; person < 12; person++ {
		fullCluster = append(fullCluster, records(person, 1, 20)...)
	}
	former := key(1, 0)
	for _, c := range []struct {
		name      string
		all       []bus.ForwardInfo
		forwarder bus.HookName
		rotatedBy string
		want      string
	}{
		{"a 21st with a new key", records(1, 1, 20), "more", former.NKey(), "and a user 20"},
		{"a 21st with a key from an admin", records(1, 1, 20), "more", "direct", "and a user 20"},
		{"one of the 20 moves to the new key", records(1, 1, 20), "f3", former.NKey(), ""},
		{"a 20th after two rotations", records(1, 3, 19), "more", former.NKey(), ""},
		{"beside another's rotations", records(2, 10, 20), "more", former.NKey(), ""},
		{"in a full cluster", fullCluster, "more", former.NKey(), "at most 200"},
		{"a move in a full cluster", slices.Concat(fullCluster, records(1, 1, 1)), "f0", former.NKey(), ""},
		{"a move after ten rotations", records(1, 10, 20), "f3", former.NKey(), "have left 200 records"},
		{"the same to a key from an admin", records(1, 10, 20), "f3", "direct", ""},
	} {
		u := record.User{Key: key(1, 99), Handle: "eve", Rotates: &former, CreatedBy: c.rotatedBy}
		err := checkNewForwarderRecord(c.all, bus.Forward{User: u.Key, Room: "log", Name: c.forwarder}, u, firstKey)
		if (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: %v, want %q", c.name, err, c.want)
		}
	}
}
