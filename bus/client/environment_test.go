package client

import (
	"encoding/pem"
	"errors"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/nats-io/nkeys"

	"unibus.internal/bus"
	"unibus.internal/bus/internal/nkey/nkeytest"
)

// The error names a variable that is missing or whose file does not exist.
func TestEnvironment(t *testing.T) {
	f := newFakeNode(t, func(w http.ResponseWriter, _ *http.Request) { _, _ = w.Write([]byte(`{"user":{"rooms":[]}}`)) })
	pair, err := nkeytest.NewPair(nkeys.PrefixByteUser)
	if err != nil {
		t.Fatal(err)
	}
	seed, err := pair.Seed()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: f.Certificate().Raw})
	for name, content := range map[string][]byte{"id.nk": append(seed, '\n'), "ca.crt": ca} {
		if err := os.WriteFile(filepath.Join(dir, name), content, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	good := map[string]string{
		"UNIBUS_IDENTITY": filepath.Join(dir, "id.nk"), "UNIBUS_CA": filepath.Join(dir, "ca.crt"),
		"UNIBUS_NATS_URL": "tls://n1:4250, tls://n2:4250", "UNIBUS_API_URL": f.URL,
	}
	cfg, err := Environment(func(name string) string { return good[name] })
	if err != nil {
		t.Fatal(err)
	}
	defer cfg.API.Close()
	if !slices.Equal(cfg.URLs, []string{"tls://n1:4250", "tls://n2:4250"}) || cfg.CAFile != good["UNIBUS_CA"] ||
		cfg.Identity.Key() != cfg.API.Key() {
		t.Errorf("%+v", cfg)
	}
	if _, err := cfg.API.Me(t.Context()); err != nil {
		t.Errorf("the API that it names: %v", err)
	}
	for name := range good {
		for _, value := range []string{"", filepath.Join(dir, "nothing")} {
			if value != "" && name == "UNIBUS_NATS_URL" {
				continue // Dial reports this
			}
			bad := maps.Clone(good)
			bad[name] = value
			_, err := Environment(func(name string) string { return bad[name] })
			if bus.CodeOf(err) != bus.Invalid || (value == "" && !strings.Contains(err.Error(), name)) {
				t.Errorf("%s=%q: %v", name, value, err)
			}
		}
	}
	if err := os.Chmod(good["UNIBUS_IDENTITY"], 0o640); err != nil {
		t.Fatal(err)
	}
	if _, err := Environment(func(name string) string { return good[name] }); bus.CodeOf(err) != bus.Invalid ||
		!strings.Contains(err.Error(), "others can read") {
		t.Errorf("a seed that others can read: %v", err)
	}
}

// Environment uses the values of the profile, and variables override them. A profile
// still works after its directory has been moved.
func TestProfile(t *testing.T) {
	pair, err := nkeytest.NewPair(nkeys.PrefixByteUser)
	if err != nil {
		t.Fatal(err)
	}
	seed, err := pair.Seed()
	if err != nil {
		t.Fatal(err)
	}
	f := newFakeNode(t, func(http.ResponseWriter, *http.Request) {})
	env := map[string]string{"HOME": t.TempDir()}
	getenv := func(name string) string { return env[name] }
	dir := filepath.Join(ProfilesDir(getenv), "alice")
	p := Profile{
		Dir: dir, APIURLs: []string{f.URL}, NATSURLs: []string{"tls://n1:4250"},
		CA: filepath.Join(dir, "ca.crt"), Identity: filepath.Join(dir, "id.nk"),
	}
	if err := errors.Join(
		p.Save(), SelectProfile(getenv, "alice"), os.WriteFile(p.Identity, seed, 0o600),
		os.WriteFile(p.CA, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: f.Certificate().Raw}), 0o600),
		os.Rename(ProfilesDir(getenv), filepath.Join(env["HOME"], "unibus")),
	); err != nil {
		t.Fatal(err)
	}
	env["XDG_CONFIG_HOME"] = env["HOME"]
	cfg, err := Environment(getenv)
	if err != nil {
		t.Fatal(err)
	}
	if cfg.API.Close(); !slices.Equal(cfg.URLs, p.NATSURLs) || cfg.CAFile != filepath.Join(env["HOME"], "unibus/alice/ca.crt") {
		t.Errorf("%+v", cfg)
	}
	env["UNIBUS_NATS_URL"] = "tls://n2:4250"
	if cfg, err := Environment(getenv); err != nil || !slices.Equal(cfg.URLs, []string{"tls://n2:4250"}) {
		t.Errorf("a variable: %v, %v", cfg.URLs, err)
	}
	env["UNIBUS_PROFILE"] = "alcie"
	if _, err := Environment(getenv); bus.CodeOf(err) != bus.NotFound {
		t.Errorf("a profile that is mistyped: %v", err)
	}
}

// Reading a Trust works where no file can be written. If there is something to
// remember, the error asks for a file.
func TestFileTrustInReadOnlyDirectory(t *testing.T) {
	s := FileTrust("/proc/self/fd/alice.nk.trust") // not even root can write there
	if err := s.Update(func(*Trust) error { return nil }); err != nil {
		t.Error(err)
	}
	err := s.Update(func(t *Trust) error { return t.pinHandle("bob", bus.UserKey{1}) })
	if e := new(bus.Error); !errors.As(err, &e) || e.Code != bus.Invalid || !strings.Contains(e.Hint, "UNIBUS_TRUST") {
		t.Errorf("%v", err)
	}
}
