package change

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
)

// A handle goes only to a former owner, or to the user for whom an invite reserves it.
func TestHandleIsNeverReassigned(t *testing.T) {
	ann, new, eve := newKey(t), newKey(t), newKey(t)
	person := func(u record.User) access.Person { // a person who has rotated from the key ann to the key new
		r, old := accesstest.New(t), goodUser(ann, u.Handle)
		old.Status, old.RotatedTo, u.Rotates = bus.Revoked, &new, &ann
		r.Put(1, ann.Hex(), encode(t, old))
		r.Put(2, new.Hex(), encode(t, u))
		return r.State().Person(ann)
	}
	called, renamed, revoked := goodUser(new, "ann"), goodUser(new, "anna"), goodUser(new, "ann")
	revoked.Status = bus.Revoked
	open := []bus.InviteInfo{{ID: "9f86d081884c7d65", Status: bus.InviteOpen}}
	for name, c := range map[string]struct {
		n    handleClaim
		free bool
	}{
		"nobody's":                        {handleClaim{key: eve}, true},
		"somebody's":                      {handleClaim{key: eve, owners: []access.Person{person(called)}}, false},
		"somebody's, with an invite":      {handleClaim{key: eve, owners: []access.Person{person(called)}, invited: true}, false},
		"of somebody who was renamed":     {handleClaim{key: eve, owners: []access.Person{person(renamed)}}, false},
		"of somebody who was revoked":     {handleClaim{key: eve, owners: []access.Person{person(revoked)}}, false},
		"for an invite, but somebody's":   {handleClaim{owners: []access.Person{person(renamed)}, invited: true}, false},
		"their own":                       {handleClaim{key: new, owners: []access.Person{person(renamed)}}, true},
		"their own, two people had it":    {handleClaim{key: new, owners: []access.Person{person(renamed), {User: goodUser(eve, "eve")}}}, false},
		"an invite's":                     {handleClaim{key: eve, invites: open}, false},
		"an invite's, with an invite":     {handleClaim{key: eve, invites: open, invited: true}, true},
		"an invite's, for another invite": {handleClaim{invites: open, invited: true}, true},
	} {
		c.n.handle = "ann"
		if err := c.n.check(); (err == nil) != c.free || (err != nil && bus.CodeOf(err) != bus.Conflict) {
			t.Errorf("%s: %v, want free: %t", name, err, c.free)
		}
	}
}

// An invite whose user began to join and never finished can be withdrawn, but not while the join may be in progress.
func TestAbandonedInvite(t *testing.T) {
	v := accesstest.New(t)
	now := v.T
	joined, gone := newKey(t), newKey(t)
	put(t, v, 1, joined.Hex(), encode(t, goodUser(joined, "bob")))
	before, just := now.Add(-time.Hour), now.Add(-time.Second)
	for _, c := range []struct {
		by   bus.UserKey
		at   time.Time
		want bool
	}{{joined, before, false}, {gone, just, false}, {gone, before, true}} {
		if got := isAbandonedInvite(v.State(), invite{Status: bus.InviteUsed, UsedBy: &c.by, UsedAt: &c.at}); got != c.want {
			t.Errorf("%s, %s ago: %t", c.by, now.Sub(c.at), got)
		}
	}
}
