package cmdutil

import (
	"testing"
)

func TestChangesReadAsSentences(t *testing.T) {
	for what, want := range map[string]string{
		"resumed alice":                                     "Resumed alice",
		"suspended alice":                                   "Suspended alice",
		"removed revoked from room x":                       "Removed revoked from room x",
		"closed 1 connection of bob":                        "Closed 1 connection of bob",
		"bob is now writer in room ops":                     "bob is now writer in room ops",
		"revoked is now writer in room ops":                 "revoked is now writer in room ops",
		"revoked bob; an admin gave them another key, UABC": "Revoked bob; an admin gave them another key, UABC",

		"already_revoked bob": "No change: bob is already revoked",
		"already_revoked bob, with the key UB that replaced UA": "No change: bob is already revoked, with the key UB that replaced UA",
		"already_revoked hook backup of room log":               "No change: hook backup of room log is already revoked",
		"already_writer: bob is already writer in room ops":     "No change: bob is already writer in room ops",
		"already_removed: bob is not in room ops":               "No change: bob is not in room ops",
		"already_so: room ops exists":                           "No change: room ops exists",
		"already_so bob: member, expires never":                 "No change: bob: member, expires never",
	} {
		if got := describeChange(what); got != want {
			t.Errorf("%s: got %q, want %q", what, got, want)
		}
	}
}
