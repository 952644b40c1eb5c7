package cmdutil

import (
	"testing"
)

func TestChangesReadAsSentences(t *testing.T) {
	for what, want := range map[string]string{
		"active alice":                   "Resumed alice",
		"suspended alice":                "Suspended alice",
		"already_revoked bob":            "No change: bob is already revoked",
		"already_revoked hook":           "No change: hook is already revoked",
		"already_writer bob in room ops": "No change: bob is already writer in room ops",
		"active is writer of room ops":   "active is now writer in room ops",
		"revoked is removed from room x": "Removed revoked from room x",
		"registered UABC as bob, member": "Added user bob as member",
		"hidden message 7 of room log":   "Deleted message 7 of room log",
		"closed 1 of bob":                "Closed 1 connection of bob",
		"already_later bob":              "No change: bob",
		"bob has what no release says":   "bob has what no release says",

		"already_revoked hook backup of room log":                       "No change: hook backup of room log is already revoked",
		"bob is owner until 2027-01-31, then reader again, of room ops": "bob is now owner in room ops until 2027-01-31, then reader again",
		"revoked bob; an admin gave them another key, UABC":             "Revoked bob; an admin gave them another key, UABC",
	} {
		if got := describeChange(what); got != want {
			t.Errorf("%s: got %q, want %q", what, got, want)
		}
	}
}

func TestChangeRewritesAreClosed(t *testing.T) {
	if len(changeRewrites) > 44 {
		t.Errorf("changeRewrites has %d rows: give the new change a text that needs no rewriting", len(changeRewrites))
	}
}
