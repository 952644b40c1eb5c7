package selftest

import (
	"testing"

	"unibus.internal/bus"
)

func TestIsRoutine(t *testing.T) {
	const probe = "doctor-0123abcd-in"
	for name, c := range map[string]struct {
		entry  bus.AuditEntry
		handle string
		want   bool
	}{
		"a new expiry":      {bus.AuditEntry{Actor: "direct", Action: "user.set", Detail: ExpiryDetail}, probe, true},
		"its room":          {bus.AuditEntry{Actor: "direct", Action: "room.create", Room: "doctor-0123abcd"}, probe, true},
		"a login":           {bus.AuditEntry{Kind: bus.AuditConnect}, probe, true},
		"another user":      {bus.AuditEntry{Actor: "direct", Action: "user.set", Detail: ExpiryDetail}, "alice", false},
		"an admin's change": {bus.AuditEntry{Actor: "UADMIN", Action: "user.set", Detail: ExpiryDetail}, probe, false},
		"a new role":        {bus.AuditEntry{Actor: "direct", Action: "user.set", Detail: "role admin"}, probe, false},
		"another room":      {bus.AuditEntry{Actor: "direct", Action: "room.create", Room: "ops"}, probe, false},
		"a grant":           {bus.AuditEntry{Actor: "direct", Action: "account.grant"}, probe, false},
		"a mistaken revoke": {bus.AuditEntry{Actor: "direct", Action: "user.revoke"}, probe, false},
	} {
		if got := IsRoutine(c.entry, c.handle); got != c.want {
			t.Errorf("%s: %v, want %v", name, got, c.want)
		}
	}
}
