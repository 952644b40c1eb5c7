package access_test

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// A room is charged to the owner who raised its limit. If that user stops being an owner, it is charged to the creator
// or another owner.
func TestPayer(t *testing.T) {
	w := newInvitationFixture(t) // ann has made the room team
	bob, carol, admin := newKey(t), newKey(t), newKey(t)
	for i, k := range []bus.UserKey{bob, carol} {
		w.putUser(k, nil)
		w.putMember(k, func(m *record.Membership) { m.Role, m.AddedAt = bus.Owner, *w.at(i) })
	}
	w.putUser(admin, func(u *record.User) { u.Role = bus.Admin })
	raised := func(by bus.UserKey) {
		r, _, _ := w.view.State().Room("team")
		r.Payer = by
		w.rev++
		put(t, w.view, w.rev, access.RoomKey("team"), encode(t, r))
	}
	leaves := func(k bus.UserKey) { w.putMember(k, func(m *record.Membership) { m.Status = bus.Removed }) }
	for _, step := range []struct {
		what   string
		change func()
		want   bus.UserKey
	}{
		{"made by ann", func() {}, w.ann},
		{"raised by carol", func() { raised(carol) }, carol},
		{"carol is a writer", func() { w.putMember(carol, func(m *record.Membership) { m.Role = bus.Writer }) }, w.ann},
		{"raised by an admin", func() { raised(admin) }, admin},
		{"the admin is revoked", func() { w.putUser(admin, func(u *record.User) { u.Status = bus.Revoked }) }, w.ann},
		{"ann has left", func() { leaves(w.ann) }, bob},
		{"nobody is an owner", func() { leaves(bob) }, admin},
	} {
		step.change()
		got := w.view.State().Payer("team")
		if rooms := w.view.State().RoomsChargedTo(w.view.State().Person(step.want)); got != step.want || len(rooms) != 1 {
			t.Errorf("%s: %s pays, for %d rooms", step.what, w.view.State().Person(got).Handle, len(rooms))
		}
	}
}
