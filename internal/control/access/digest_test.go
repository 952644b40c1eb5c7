package access_test

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/access"
	"unibus.internal/internal/control/access/accesstest"
	"unibus.internal/internal/control/record"
	"unibus.internal/internal/natsd/stream"
)

func TestDigestIgnoresOnlyRoutineWrites(t *testing.T) {
	now := time.Date(2026, 12, 1, 12, 0, 0, 0, time.UTC)
	sso := bus.SSO{
		V:      1,
		Issuer: "https://id.example.org", Client: "unibus", Lasts: 3600,
		SignIn: 86400,
	}
	keys := []bus.UserKey{accesstest.Key(t), accesstest.Key(t), accesstest.Key(t)}
	type records struct {
		plain, signedIn, probe record.User
		room                   bus.Room
		member                 record.Membership
		other                  []byte
	}
	refresh := func(u *record.User, at time.Time) {
		u.Account.SeenAt = at
		u.ExpiresAt = new(u.Account.Expiry(sso.SSOSettings))
	}
	revision := uint64(0)
	digest := func(edit func(*records)) string {
		r := records{
			plain: accesstest.User(keys[0], "doctor-who"), signedIn: accesstest.User(keys[1],
				"ida"), probe: accesstest.User(keys[2], "doctor-0123abcd-in"),
			room:   bus.Room{V: 1, ID: "ops", Status: bus.RoomActive, Creator: keys[0], CreatedAt: now},
			member: record.Membership{V: 1, Room: "ops", User: keys[0], Role: bus.Writer, Status: bus.Present, AddedAt: now},
		}
		r.plain.ExpiresAt, r.probe.ExpiresAt = &now, &now
		r.signedIn.Account = &bus.Account{
			Issuer: sso.Issuer, Client: sso.Client, Subject: "s",
			Groups: []string{"oncall"}, SignedInAt: now,
		}
		refresh(&r.signedIn, now)
		edit(&r)
		table := access.NewTable(access.Keep{EncryptionKeys: true})
		for key, v := range map[string]any{
			keys[0].Hex(): r.plain, keys[1].Hex(): r.signedIn, keys[2].Hex(): r.probe, access.SSOKey: sso,
			access.RoomKey("ops"): r.room, access.MemberKey("ops", keys[0]): r.member,
		} {
			revision++
			table.Put(stream.Record{Key: key, Revision: revision, Value: accesstest.Encode(t, v)})
		}
		if broken := table.At(now, stream.NewestLevel).UnreadableRecords(); len(broken) > 0 {
			t.Fatal(broken)
		}
		if r.other != nil {
			table.Put(stream.Record{Key: "other", Revision: 1, Value: r.other})
		}
		return access.Digest(table.At(now, stream.NewestLevel))
	}
	before, later, earlier := digest(func(*records) {}), now.Add(time.Minute), now.Add(-time.Minute)
	for name, c := range map[string]struct {
		counts bool
		edit   func(*records)
	}{
		"written again":            {false, func(*records) {}},
		"single sign-on refreshed": {false, func(r *records) { refresh(&r.signedIn, later) }},
		"doctor ran":               {false, func(r *records) { r.probe.ExpiresAt, r.probe.InterruptedAt = &later, &later }},
		"archive measured":         {false, func(r *records) { r.room.Holds = 4096 }},
		"suspended":                {true, func(r *records) { r.plain.Status = bus.Suspended }},
		"expiry shortened":         {true, func(r *records) { r.plain.ExpiresAt = &earlier }},
		"account cut short":        {true, func(r *records) { r.signedIn.ExpiresAt = &earlier }},
		"account given an end":     {true, func(r *records) { r.signedIn.Account.Until = &later; refresh(&r.signedIn, now) }},
		"group lost":               {true, func(r *records) { r.signedIn.Account.Groups = nil }},
		"probe revoked":            {true, func(r *records) { r.probe.Status = bus.Revoked }},
		"member demoted":           {true, func(r *records) { r.member.Role = bus.Reader }},
		"message deleted":          {true, func(r *records) { r.room.Hidden = "7" }},
		"unreadable record":        {true, func(r *records) { r.other = []byte("?") }},
	} {
		if counts := digest(c.edit) != before; counts != c.counts {
			t.Errorf("%s counts as a change: %v, want %v", name, counts, c.counts)
		}
	}
}
