package nodeconf

import (
	"bytes"
	"crypto/rand"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nkeys"

	"unibus.internal/cli/unibusctl/internal/ops/pki"
)

// The files of a secret show its stage, even after a crash within a stage. A node
// gets two generations in every stage, and none of its files contains the old one
// after the last stage.
func TestSecretStages(t *testing.T) {
	for _, s := range Secrets() {
		t.Run(s.Name, func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), "secrets")
			must(Init(dir, rand.Reader, false))(t)
			read := func(name string) string { return string(must(os.ReadFile(filepath.Join(dir, name)))(t)) }
			turn := func(stage string) {
				t.Helper()
				if err := s.ApplyStage(dir, stage, rand.Reader); err != nil {
					t.Fatal(err)
				}
			}
			// first is the secret that the servers use; second is the one that
			// auth services also accept.
			want := func(stage, first, second string) {
				t.Helper()
				if got := s.completedStage(dir); got != stage {
					t.Fatalf("stage %q, want %q", got, stage)
				}
				made := must(readSecrets(dir))(t)
				if s.file == routePasswordFile {
					if made.routePassword != strings.TrimSpace(first) || made.routePasswordOptional != (stage != "") {
						t.Errorf("stage %q: the old password %v, asked for %v", stage,
							made.routePassword != strings.TrimSpace(first), !made.routePasswordOptional)
					}
					return
				}
				if string(made.seeds[s.Name]) != first || string(made.alternateSeeds[s.Name]) != second {
					t.Errorf("stage %q: not the generations that it should have", stage)
				}
			}
			old := read(s.file)
			want("", old, old)
			turn(pki.StageTrust)
			next := read(pki.GenerationPath(s.file, "next"))
			if next == old {
				t.Error("the new one is the old one")
			}
			turn(pki.StageTrust)
			want(pki.StageTrust, old, next)
			// A crash between the copy and the rename.
			if err := os.WriteFile(filepath.Join(dir, pki.GenerationPath(s.file, "old")), []byte(old), 0o600); err != nil {
				t.Fatal(err)
			}
			want(pki.StageTrust, old, next)
			turn(pki.StageIssue)
			want(pki.StageIssue, next, old)
			turn(pki.StageIssue)
			want(pki.StageIssue, next, old)
			turn(pki.StageRetire)
			want("", next, next)
			turn(pki.StageRetire)
			want("", next, next)
		})
	}
}

// If all secrets are made anew during a replacement, the servers accept none of the
// old ones.
func TestInitCancelsRotation(t *testing.T) {
	for _, stage := range []string{pki.StageTrust, pki.StageIssue} {
		dir := filepath.Join(t.TempDir(), "secrets")
		must(Init(dir, rand.Reader, false))(t)
		for _, s := range Secrets() {
			for _, due := range []string{pki.StageTrust, stage} {
				if err := s.ApplyStage(dir, due, rand.Reader); err != nil {
					t.Fatal(err)
				}
			}
		}
		must(Init(dir, rand.Reader, true))(t)
		made := must(readSecrets(dir))(t)
		if made.routePasswordOptional {
			t.Errorf("after stage %s the servers demand no route password", stage)
		}
		for _, k := range Keys() {
			if !bytes.Equal(made.alternateSeeds[k.Name], made.seeds[k.Name]) {
				t.Errorf("after stage %s the old %s is valid", stage, k.Name)
			}
		}
	}
}

func TestSecretStageOrder(t *testing.T) {
	for _, test := range []struct {
		done, want string
		allowed    bool
	}{
		{"", pki.StageTrust, true},
		{"", pki.StageIssue, false},
		{"", pki.StageRetire, true},
		{pki.StageTrust, pki.StageIssue, true},
		{pki.StageTrust, pki.StageRetire, false},
		{pki.StageIssue, pki.StageTrust, false},
		{pki.StageIssue, pki.StageRetire, true},
	} {
		if err := (Secret{Name: "issuer"}).checkStageOrder(test.done, test.want); (err == nil) != test.allowed {
			t.Errorf("%s after %q: %v", test.want, test.done, err)
		}
	}
}

// While the key of a service is replaced, the servers accept both keys with the
// same rights. Their configuration does not change when the service begins to use
// the new key.
func TestBothKeysOfAService(t *testing.T) {
	inv := exampleInventory(t, "../../../../../deploy/nats/nodes.env.example")
	for _, s := range Secrets() {
		if k := keyNamed(s.Name); k == nil || k.Prefix != nkeys.PrefixByteUser {
			continue
		}
		dir := filepath.Join(t.TempDir(), "secrets")
		must(Init(dir, rand.Reader, false))(t)
		rendered := func() (accounts, env string) {
			t.Helper()
			files := renderTemplates(newNodeConfig(inv, inv.Nodes[0], must(readSecrets(dir))(t), "/etc/unibus", "/var/lib/unibus"))
			for _, f := range files {
				switch f.Name {
				case "nats/conf.d/accounts.conf":
					accounts = string(f.Data[bytes.Index(f.Data, []byte("# Who may do")):])
				case "authcallout.env":
					env = string(f.Data)
				}
			}
			return accounts, env
		}
		key := func() string { return must(readSecrets(dir))(t).publicKeys[s.Name] }
		old := key()
		one, _ := rendered()
		turn := func(stage string) {
			t.Helper()
			if err := s.ApplyStage(dir, stage, rand.Reader); err != nil {
				t.Fatal(err)
			}
		}
		turn(pki.StageTrust)
		both, _ := rendered()
		turn(pki.StageIssue)
		next := key()
		issued, env := rendered()
		if old == next || issued != both {
			t.Errorf("%s: what servers read changes in stage issue", s.Name)
		}
		// Each of the two keys alone gives the same configuration as before,
		// except for the key itself.
		if strings.Count(both, old) != 2 || strings.Count(both, next) != 2 {
			t.Errorf("%s: the old key stands in %d places, the new one in %d, want 2 and 2", s.Name,
				strings.Count(both, old), strings.Count(both, next))
		}
		if services := strings.HasSuffix(s.Name, "-bus") || s.Name == GatewayKey; services != (strings.Contains(env, old) && strings.Contains(env, next)) {
			t.Errorf("%s: in UNIBUS_SERVICE_KEYS: %v", s.Name, !services)
		}
		turn(pki.StageRetire)
		alone, env := rendered()
		if alone != strings.ReplaceAll(one, old, next) || strings.Contains(env, old) {
			t.Errorf("%s: after retire more than the key differs", s.Name)
		}
	}
}

func keyNamed(name string) *Key {
	for _, k := range Keys() {
		if k.Name == name {
			return &k
		}
	}
	return nil
}

func must[T any](v T, err error) func(t *testing.T) T {
	return func(t *testing.T) T {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
}
