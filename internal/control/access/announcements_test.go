package access_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/protocol"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/record"
)

// Rooms get a notice when a sign-in replaces a member's key, and when a user who knows a hook's secret loses access.
// Encrypted rooms get none.
func TestAnnouncements(t *testing.T) {
	s := newSSOFixture(t)
	for _, id := range []bus.RoomID{"ops", "sealed"} {
		s.putRecord(access.MemberKey(id, s.ann),
			record.Membership{V: 1, Room: id, User: s.ann, Role: bus.Writer, Status: bus.Present})
	}
	hook := goodUser(record.RandomPublicKey(), "")
	hook.Handle = record.HookHandle(hook.Key)
	hook.Hook = &record.Hook{
		Room: "alerts", Name: "grafana", Topic: "t",
		Secrets: []record.HookSecret{{SHA256: strings.Repeat("0", 64), MadeAt: s.T, SeenBy: s.ann.NKey()}},
	}
	s.putRecord(hook.Key.Hex(), hook)
	expectNotices := func(when string, want ...string) {
		t.Helper()
		var got []string
		for _, a := range access.Announcements(s.State(), s.T.Add(-time.Hour)) {
			if _, err := bus.ParseTopic(a.Topic); err != nil ||
				bus.CheckHeaders(map[string][]string{protocol.MessageIDHeader: {a.Topic}}) != nil || a.At.After(s.T) {
				t.Errorf("%s: %+v: %v", when, a, err)
			}
			got = append(got, string(a.Room)+": "+a.Text[:strings.IndexAny(a.Text, ",.")])
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: %q, want %q", when, got, want)
		}
	}
	known := "alerts: the access of ann has ended"
	expectNotices("at the beginning")
	end := *must(s.State().User(s.ann)).ExpiresAt
	s.T = end.Add(time.Minute)
	expectNotices("after the account has lapsed", known)
	s.T = end.Add(2 * time.Hour)
	expectNotices("hours later")
	s.editUser(func(u *record.User) { u.Status, u.RevokedAt = bus.Revoked, &s.T })
	expectNotices("after a revoke", known)

	s = newSSOFixture(t)
	s.putRecord(access.MemberKey("ops", s.ann),
		record.Membership{V: 1, Room: "ops", User: s.ann, Role: bus.Writer, Status: bus.Present})
	s.putRecord(access.MemberKey("sealed", s.ann),
		record.Membership{V: 1, Room: "sealed", User: s.ann, Role: bus.Writer, Status: bus.Present})
	old := newKey(t)
	former := goodUser(old, "ann")
	former.Status, former.RotatedTo = bus.Revoked, &s.ann
	s.putRecord(old.Hex(), former)
	s.editUser(func(u *record.User) {
		u.Rotates, u.CreatedBy, u.CreatedAt = &old, bus.SSOActor, s.T
	})
	expectNotices("after a sign-in with another key", "ops: a sign-in with the company account of ann has replaced their key")
	s.editUser(func(u *record.User) { u.CreatedBy = u.Rotates.NKey() })
	expectNotices("after a rotation of her own")
}

func must(u record.User, _ uint64, _ bool) record.User { return u }
