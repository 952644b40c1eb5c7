package sso

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	sdk "unibus.internal/bus/client"
	"unibus.internal/test/cluster"
	"unibus.internal/test/external"
	"unibus.internal/test/team"
	"unibus.internal/test/tier"
)

// Dex has no directory of its own that can change while it runs. It gets users and groups from oidc-provider, at each sign-in
// and refresh. The client unibus has no redirect URIs, so that Dex accepts every loopback port.
const dexConfig = `issuer: %[1]s
storage: {type: memory}
web: {http: '127.0.0.1:%[2]d'}
oauth2: {skipApprovalScreen: true}
staticClients:
  - {id: unibus, name: unibus, public: true}
  - {id: exact, name: exact, public: true, redirectURIs: ['http://127.0.0.1/', '%[4]s']}
connectors:
  - type: oidc
    id: directory
    name: directory
    config:
      issuer: %[3]s
      clientID: unibus
      clientSecret: secret
      redirectURI: %[1]s/callback
      scopes: [profile, groups, offline_access]
      userNameKey: preferred_username
      insecureSkipEmailVerified: true
      insecureEnableGroups: true
`

// TestSSODex signs a user in at a real Dex, and off-boards her step by step.
func TestSSODex(t *testing.T) {
	tier.Long(t)
	program := os.Getenv("UNIBUS_DEX")
	if program == "" {
		t.Skip("this machine has no Dex, which no package provides: make sso DEX=FILE")
	}
	t.Parallel()
	w := team.Start(t, cluster.Options{Long: true})
	w.WriteAdminSeed(w.Admin)
	port := cluster.FreePort(t)
	issuer := fmt.Sprintf("http://127.0.0.1:%d/dex", port)
	redirect := fmt.Sprintf("http://127.0.0.1:%d/", cluster.FreePort(t))
	directory := external.NewOIDCProviderWith(t, dict{"settings": dict{
		"token_endpoint_auth_method": "client_secret_basic", "client_secret": "secret", "redirect_uris": []string{issuer + "/callback"},
	}})
	config := filepath.Join(t.TempDir(), "dex.yaml")
	if err := os.WriteFile(config, fmt.Appendf(nil, dexConfig, issuer, port, directory.Issuer, redirect), 0o600); err != nil {
		t.Fatal(err)
	}
	external.Start(t, program, "serve", config)
	cluster.WaitReady(t, time.Minute, "Dex", func() error {
		status, _, err := cluster.Get(t.Context(), issuer+"/keys")
		if err == nil && status != http.StatusOK {
			err = fmt.Errorf("status %d", status)
		}
		return err
	})

	directory.SetNextUser(t, "1", "ann", "oncall", "dev")
	exact := "  issuer: " + issuer + "\n  client: exact\n"
	wantAdminCLI(t, w, 1, "set redirect: ", "sso", "test", writeSSOFile(t, exact))
	wantAdminCLI(t, w, 0, "sso-ops (writer)", "sso", "test", writeSSOFile(t, exact+"  redirect: "+redirect+"\n"))
	w.ApplyProvider(t, issuer, "  sign_in: 1h\n  lasts: 15s\n")
	t.Logf("sso test:\n%s", wantAdminCLI(t, w, 0, "refresh:  works", "sso", "test"))

	ann := w.NewNewcomer(t)
	t.Logf("join:\n%s", ann.Join(t, 0, "ann, member, who is now connected"))
	w.WaitInRooms(t, "ann", "sso-alerts:reader sso-ops:writer")
	ann.Run(t, 0, "", "room", "pub", "sso-ops", "hi")

	t.Run("leaves a group", func(t *testing.T) {
		directory.SetNextUser(t, "1", "ann", "dev")
		useUntilGroups(t, ann, "ann", "dev")
		w.WaitInRooms(t, "ann", "sso-ops:reader")
		ann.Run(t, 1, "", "room", "pub", "sso-ops", "hi")
	})
	t.Run("leaves the last group", func(t *testing.T) {
		directory.SetNextUser(t, "1", "ann")
		useUntilGroups(t, ann, "ann", "")
		w.WaitInRooms(t, "ann", "")
		ann.Run(t, 1, `its token has no claim "groups"`, "join")
		directory.SetNextUser(t, "1", "ann", "oncall")
		cluster.WaitReady(t, 20*time.Second, "a token of a later second", func() error { // the refused sign-in has ended her refresh token
			if r := w.CLIEnvironment(ann.Env(team.CurlBrowser), nil, "join"); r.Code != 0 {
				return fmt.Errorf("exit %d: %s", r.Code, r.Stderr)
			}
			return nil
		})
		w.WaitInRooms(t, "ann", "sso-alerts:reader sso-ops:writer")
	})

	// The sign-in on the second machine ends the refresh token of the first, which shares the key and so the access.
	second := w.NewNewcomer(t)
	if err := os.CopyFS(second.Home, os.DirFS(ann.Home)); err != nil {
		t.Fatal(err)
	}
	files, _ := filepath.Glob(filepath.Join(second.Home, ".config/unibus/*/*"))
	for _, file := range files {
		err := os.Chmod(file, 0o700)
		if filepath.Base(file) == sdk.SignInFile {
			err = os.Remove(file)
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	second.Run(t, 0, "who is now connected", "join")
	env := second.Env("")
	cfg, err := sdk.Environment(func(name string) string { return env[name] })
	if err != nil {
		t.Fatal(err)
	}
	defer cfg.API.Close()
	conn, err := sdk.Dial(t.Context(), cfg)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	t.Run("two machines", func(t *testing.T) {
		cluster.Hold(t, 20*time.Second, "access on the first machine", func() error {
			if output := ann.Run(t, 0, "", "whoami"); strings.Contains(output, "WARNING") {
				return fmt.Errorf("she is warned: %s", output)
			}
			return nil
		})
	})
	t.Run("is removed", func(t *testing.T) {
		directory.Disable(t, "1")
		began := time.Now()
		cluster.WaitFor(t, time.Minute, "the end of her access and connection", func() error {
			if u := ssoUser(t, w, "ann"); u.ActiveAt(time.Now()) || conn.Status() == sdk.Connected {
				return fmt.Errorf("she is %s, and her access lasts until %s", conn.Status(), u.ExpiresAt)
			}
			return nil
		})
		t.Logf("out after %s, with lasts: 15s", time.Since(began).Round(100*time.Millisecond))
		ann.Run(t, 1, "unibusctl join", "whoami")
		second.Run(t, 1, "unibusctl join", "whoami")
	})
}
