package access_test

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
)

// An invitation to a room is valid only while the inviter could make it again, and has never lost that right. A key
// rotation changes nothing, unless the old key was revoked first.
func TestInvitationRequiresInviterToKeepRight(t *testing.T) {
	invited := newKey(t)
	for _, tt := range []struct {
		what   string
		change func(w *invitationFixture)
		want   string
	}{
		{"nothing happened", nil, ""},
		{"revoked", func(w *invitationFixture) {
			w.putUser(w.ann, func(u *record.User) { u.Status, u.RevokedAt = bus.Revoked, w.at(1) })
		}, "ann, who made it, is revoked"},
		{"suspended", func(w *invitationFixture) {
			w.putUser(w.ann, func(u *record.User) { u.Status, u.InterruptedAt = bus.Suspended, w.at(1) })
		}, "ann, who made it, has no access now"},
		{"suspended for a time", func(w *invitationFixture) {
			w.putUser(w.ann, func(u *record.User) { u.InterruptedAt = w.at(1) })
		}, "ann, who made it, had no access for a time"},
		{"suspended before", func(w *invitationFixture) { w.putUser(w.ann, func(u *record.User) { u.InterruptedAt = w.at(-1) }) }, ""},
		{"expired", func(w *invitationFixture) {
			w.putUser(w.ann, func(u *record.User) { u.ExpiresAt = w.at(1) })
		}, "ann, who made it, has no access now"},
		{"removed", func(w *invitationFixture) {
			w.putMember(w.ann, func(m *record.Membership) { m.Status = bus.Removed })
		}, "ann, who made it, is no owner of the room any more"},
		{"demoted", func(w *invitationFixture) {
			w.putMember(w.ann, func(m *record.Membership) { m.Role = bus.Writer })
		}, "ann, who made it, is no owner of the room any more"},
		{"demoted, and an admin", func(w *invitationFixture) {
			w.putUser(w.ann, func(u *record.User) { u.Role = bus.Admin })
			w.putMember(w.ann, func(m *record.Membership) { m.Role = bus.Writer })
		}, ""},
		{"the shift has ended", func(w *invitationFixture) {
			w.putMember(w.ann, func(m *record.Membership) { m.ExpiresAt, m.Afterwards = w.at(1), bus.Writer })
		}, "ann, who made it, is no owner of the room any more"},
		{"removed and added again", func(w *invitationFixture) {
			w.putMember(w.ann, func(m *record.Membership) { m.AddedAt = *w.at(1) })
		}, "ann, who made it, had left the room"},
		{"another key", func(w *invitationFixture) { w.rotate(w.at(3)) }, ""},
		{"another key after a revoke", func(w *invitationFixture) { w.rotate(w.at(1)) }, "ann, who made it, is revoked"},
		{"an operator", func(w *invitationFixture) {
			w.putMember(invited, func(m *record.Membership) { m.Status, m.AddedBy = bus.Invited, "direct" })
		}, ""},
	} {
		w := newInvitationFixture(t)
		w.putMember(invited, func(m *record.Membership) { m.Status, m.AddedBy = bus.Invited, w.ann.NKey() })
		if tt.change != nil {
			tt.change(w)
		}
		w.view.T = w.invitedAt.Add(5 * time.Minute)
		m, _, _ := w.view.State().Membership("team", invited)
		now, reason := w.view.State().Invitation(m)
		if reason != tt.want || (now.Status == bus.Invited) != (reason == "") {
			t.Errorf("%s: %s because %q, want %q", tt.what, now.Status, reason, tt.want)
		}
		if n := len(w.view.State().Invitations(invited)); (n == 1) != (tt.want == "") {
			t.Errorf("%s: the user sees %d invitations", tt.what, n)
		}
	}
}

// invitationFixture has records in which ann owns the room team, and invites a user at the time invitedAt.
type invitationFixture struct {
	t         *testing.T
	view      *accesstest.Records
	invitedAt time.Time
	rev       uint64
	ann       bus.UserKey
}

func newInvitationFixture(t *testing.T) *invitationFixture {
	v := accesstest.New(t)
	w := &invitationFixture{t: t, view: v, invitedAt: v.T, ann: newKey(t)}
	w.rev++
	put(t, v, w.rev, access.RoomKey("team"), encode(t, bus.Room{V: 1, ID: "team", Status: bus.RoomActive, Creator: w.ann}))
	w.putUser(w.ann, nil)
	w.putMember(w.ann, func(m *record.Membership) { m.Role, m.AddedAt = bus.Owner, *w.at(-2) })
	return w
}

func (f *invitationFixture) at(minutes int) *time.Time {
	at := f.invitedAt.Add(time.Duration(minutes) * time.Minute)
	return &at
}

func (f *invitationFixture) putUser(k bus.UserKey, edit func(*record.User)) {
	u := goodUser(k, "ann")
	if edit != nil {
		edit(&u)
	}
	f.rev++
	put(f.t, f.view, f.rev, k.Hex(), encode(f.t, u))
}

func (f *invitationFixture) putMember(k bus.UserKey, edit func(*record.Membership)) {
	m, _, ok := f.view.State().Membership("team", k)
	if !ok {
		m = record.Membership{V: 1, Room: "team", User: k, Role: bus.Writer, Status: bus.Present, AddedAt: f.invitedAt}
	}
	edit(&m)
	f.rev++
	put(f.t, f.view, f.rev, access.MemberKey("team", k), encode(f.t, m))
}

// rotate gives ann another key two minutes after the invitation. The old one ends at that
// time.
func (f *invitationFixture) rotate(ends *time.Time) {
	next := newKey(f.t)
	f.putUser(next, func(u *record.User) { u.Rotates, u.CreatedAt = &f.ann, *f.at(2) })
	f.putMember(next, func(m *record.Membership) { m.Role, m.AddedAt = bus.Owner, *f.at(2) })
	f.putUser(f.ann, func(u *record.User) { u.Status, u.RevokedAt, u.RotatedTo = bus.Revoked, ends, &next })
}
