package sso

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
)

// checkProviderChange switches SSO on again with another issuer, while ann-b (subject 2) of the old one is suspended.
// Then people leave their last group at a provider that omits an empty claim.
func checkProviderChange(t *testing.T, w *team.World, old *external.OIDCProvider) {
	moved := external.NewOIDCProvider(t)
	file := filepath.Join(t.TempDir(), "access.yaml")
	text := fmt.Sprintf("sso: {issuer: '%s', client: unibus, groups: {dev: {sso-ops: reader}}}\n", moved.Issuer)
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	r := w.CLI("apply", file, "--yes")
	for _, want := range []string{"ann-berg", "ann-b (suspended)", "same_provider: true", "nothing was changed"} {
		if r.Code != 1 || !strings.Contains(r.Stderr, want) {
			t.Fatalf("apply without previous: exit %d, want 1 and %q:\n%s%s", r.Code, want, r.Stdout, r.Stderr)
		}
	}
	t.Logf("%s%s", r.Stdout, r.Stderr)
	settings := bus.SSOSettings{Issuer: moved.Issuer, Client: "unibus", Lasts: 3600, SignIn: 3600, Groups: []bus.SSOGroup{}}
	if r := w.API(1, w.Admin).Do(t, "PUT", "/v1/sso", dict{"sso": settings}); r.Status != http.StatusBadRequest ||
		!strings.Contains(fmt.Sprint(r), "ann-b (suspended)") {
		t.Fatalf("the API without previous: %s", r)
	}

	w.ApplyProvider(t, moved.Issuer, fmt.Sprintf("  previous: [{issuer: '%s', client: unibus, same_provider: true}]\n", old.Issuer))
	moved.SetNextUser(t, "2", "renamed", "dev")
	w.NewNewcomer(t).Join(t, 1, "ann-b is suspended", "--handle", "somebody-new")
	moved.SetNextUser(t, "4", "dora", "oncall")
	w.NewNewcomer(t).Join(t, 0, "who is now connected", "--replace") // she is known, and has a new laptop
	w.WaitInRooms(t, "dora", "sso-alerts:reader sso-ops:writer")

	names := []string{"leaver", "second", "third"}
	people := map[string]*team.Newcomer{}
	for _, name := range names {
		people[name] = w.NewNewcomer(t)
		moved.SetNextUser(t, name, name, "dev")
		people[name].Join(t, 0, name+", member")
	}
	for _, name := range names {
		moved.MustCall(t, dict{"op": "person", "subject": name, "name": name}, &struct{}{})
		cluster.WaitReady(t, 20*time.Second, "a token of a later second", func() error {
			if r := w.CLIEnvironment(people[name].Env(team.CurlBrowser), nil, "join"); r.Code != 1 ||
				!strings.Contains(r.Stderr, "its token has no claim") {
				return fmt.Errorf("exit %d: %s", r.Code, r.Stderr)
			}
			return nil
		})
	}
	w.WaitInRooms(t, "leaver", "")
	w.WaitInRooms(t, "third", "sso-ops:reader") // so many in a row mean that the provider is misconfigured
}
