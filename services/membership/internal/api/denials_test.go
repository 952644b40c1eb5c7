package api

import (
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/natsd/stream"
)

func TestDenialNamesAnAccountFromLevel13(t *testing.T) {
	auditor := denialAuditor{now: time.Now}
	for level, want := range map[stream.Level]bus.AppAccount{stream.Level12: "", stream.Level13: "shop"} {
		var c caller
		c.state.Level = level
		if entry := auditor.newEntry(&c, inviteList, target{account: "shop"}, bus.Forbidden, ""); entry.Account != want {
			t.Errorf("at level %d, the entry has the account %q, want %q", level, entry.Account, want)
		}
	}
}
