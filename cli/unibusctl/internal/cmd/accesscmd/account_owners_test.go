package accesscmd

import (
	"testing"

	"unibus.internal/bus"
	"unibus.internal/internal/control/record"
)

// The command looks a username up and sends the key, so the cluster's own check for a key can't catch this.
func TestReleaseNeedsThePublicKey(t *testing.T) {
	o := userSetOptions{user: "shop-carol", patch: bus.UserPatch{NoHome: true}}
	if o.checkHomeFlags() == nil {
		t.Error("a home user can be released by username")
	}
	o.user = record.RandomPublicKey().NKey()
	if err := o.checkHomeFlags(); err != nil {
		t.Error(err)
	}
}
