// Package accounts tests application accounts on real clusters.
package accounts

import (
	"testing"

	"unibus.internal/test/cluster"
	"unibus.internal/test/team"
)

// startWorld starts a cluster with both services, on which unibusctl acts as the admin.
func startWorld(t *testing.T, o cluster.Options) *team.World {
	t.Helper()
	o.Authcallout = true
	o.Membership = true
	w := team.Start(t, o)
	w.WriteAdminSeed(w.Admin)
	return w
}

// mustRun runs unibusctl as the admin, and returns its stdout.
func mustRun(t testing.TB, w *team.World, args ...string) string {
	t.Helper()
	r := team.RetryCommand(func() cluster.Result { return w.In(t).CLI(args...) })
	if r.Code != 0 {
		t.Fatalf("unibusctl %q: %+v", args, r)
	}
	return r.Stdout
}

func noError(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
