package api

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/apibody"
)

func TestHomeUserCannotLookUpOutsidersInLists(t *testing.T) {
	ts := newTeams(t)
	ts.put(ts.user("sue", "shop", fullRights))
	ts.put(ts.user("lea", "lab", fullRights))
	carol := ts.user("shop-carol", "shop", fullRights)
	carol.Home, carol.DefaultAccount = "shop", "shop"
	c := ts.put(carol)

	for name, want := range map[apibody.UserName]bus.Code{"shop-carol": "", "sue": "", "lea": bus.NotFound, "nobody": bus.NotFound} {
		query := loginsQuery{Account: "shop", User: name}
		if _, err := query.user(c); bus.CodeOf(err) != want {
			t.Errorf("filtering by %s gives the error %v, want the code %q", name, err, want)
		}
	}
}
