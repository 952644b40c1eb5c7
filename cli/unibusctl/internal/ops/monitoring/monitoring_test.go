package monitoring

import (
	"context"
	"crypto/rand"
	"errors"
	"os"
	"slices"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/inventoryedit"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/health/scrape"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func TestPlanSecret(t *testing.T) {
	const made = "a new one"
	for _, c := range []struct {
		name, file, staged string
		valid              []string
		change             SecretChange
		want               string
		wantValid          []string
	}{
		{"the first run", "", "", nil, KeepSecrets, made, []string{made}},
		{"the second run", "a\n", "", []string{"a"}, KeepSecrets, "a", []string{"a"}},
		{"a file from Windows", "\ufeffa\r\n", "", []string{"a"}, KeepSecrets, "a", []string{"a"}},
		{"a second operator", "", "", []string{"a"}, KeepSecrets, "", []string{"a"}},
		{"another operator has replaced it", "a", "", []string{"b"}, KeepSecrets, "", []string{"b"}},
		{"after off", "a", "", nil, KeepSecrets, made, []string{made}},
		{"replace", "a", "", []string{"a", "b"}, ReplaceSecrets, made, []string{made}},
		{"add", "a", "", []string{"a"}, AddSecret, made, []string{"a", made}},
		{"killed before the inventory changed", "a", "b", []string{"a"}, KeepSecrets, "a", []string{"a"}},
		{"killed after that", "a", "b", []string{"b"}, KeepSecrets, "b", []string{"b"}},
		{"replace after a killed add", "a", "b", []string{"a", "b"}, ReplaceSecrets, "b", []string{"b"}},
	} {
		d := Dir(t.TempDir())
		for name, text := range map[string]string{SecretFile: c.file, pendingSecretFile: c.staged} {
			if text != "" {
				must(t, os.WriteFile(d.Path(name), []byte(text), 0o600))
			}
		}
		var got Secret
		hashes := func(secrets []string) (all []string) {
			for _, s := range secrets {
				all = append(all, scrape.Hash(strings.ReplaceAll(s, made, got.Value)))
			}
			return all
		}
		got, err := d.chooseSecret(hashes(c.valid), c.change, rand.Reader)
		must(t, err)
		isWanted := got.Value == c.want || (c.want == made && len(got.Value) > 64)
		if !isWanted || !slices.Equal(got.Hashes, hashes(c.wantValid)) {
			t.Errorf("%s: %+v, want %q of %q", c.name, got, c.want, c.wantValid)
		}
	}
}

// failingCluster fails each change, before or after the inventory is saved.
type failingCluster struct {
	inventoryedit.Cluster
	inventory string
	saves     bool
}

var errApply = errors.New("the change has failed")

func (c failingCluster) Change(_ context.Context, edit func(*inventoryedit.Draft) error) error {
	draft, err := inventoryedit.Edit(nil, c, c.inventory, edit)
	if err == nil && c.saves {
		err = draft.File.Save()
	}
	return errors.Join(err, errApply)
}

// After a failed replacement, Prometheus has the secret whose hash is in the inventory.
func TestFailedReplacement(t *testing.T) {
	for _, saves := range []bool{false, true} {
		d := Dir(t.TempDir())
		cluster := failingCluster{inventory: d.Path("nodes.env"), saves: saves}
		text := "UNIBUS_CLUSTER=c ROUTE_NETWORK=public NODE_1='n1 public=127.0.0.1' METRICS_SECRET_SHA256=" + scrape.Hash("a")
		must(t, os.WriteFile(cluster.inventory, []byte(text), 0o600))
		must(t, os.WriteFile(d.Path(SecretFile), []byte("a"), 0o600))
		if _, err := d.ApplySecret(t.Context(), cluster, ReplaceSecrets, rand.Reader); !errors.Is(err, errApply) {
			t.Fatalf("the error is %v", err)
		}
		inv, err := inventory.Read(cluster.inventory)
		must(t, err)
		secret, err := d.readSecretIfListed(SecretFile, inv.MetricsHashes)
		must(t, err)
		if secret == "" || (secret != "a") != saves || localfile.Exists(d.Path(pendingSecretFile)) {
			t.Errorf("saved %t: Prometheus has %q", saves, secret)
		}
	}
}

// In the directory of an installed Prometheus, the operator's files stay.
func TestForeignFilesStay(t *testing.T) {
	d := Dir(t.TempDir())
	must(t, os.WriteFile(d.Path(ConfigFile), []byte("mine"), 0o600))
	must(t, os.WriteFile(d.Path(".gitignore"), []byte("data"), 0o600))
	for range 2 {
		must(t, d.stageSecret(Secret{Value: "a"}))
		_, err := remote.Install(Files(&inventory.Inventory{}, nil, ""), string(d))
		must(t, err)
	}
	for name, want := range map[string]string{ConfigFile: "mine", ".gitignore": "data\nunibus.secret*\n"} {
		if got, _ := os.ReadFile(d.Path(name)); string(got) != want {
			t.Errorf("%s is %q, want %q", name, got, want)
		}
	}
	if d.HasJobs() {
		t.Error("a foreign configuration counts as complete")
	}
}

func TestRulesLinkToTheManual(t *testing.T) {
	for _, wrong := range []string{"wiki.example.org", "https://a/{{x}}", "https://a/$1", "https://a\nb", "https://a/ #"} {
		if _, err := ParseManualURL(wrong); err == nil {
			t.Errorf("%q is accepted", wrong)
		}
	}
	manual, err := ParseManualURL("https://wiki.example.org/unibus/")
	must(t, err)
	d := Dir(t.TempDir())
	_, err = remote.Install(Files(&inventory.Inventory{}, nil, manual), string(d))
	must(t, err)
	if rules, _ := os.ReadFile(d.Path(RulesFile)); strings.Contains(string(rules), "runbook_url: docs/") {
		t.Error("an alert still links to the repository")
	}
	if got := d.ManualURL(); got != "https://wiki.example.org/unibus" {
		t.Errorf("the next run would link to %q", got)
	}
}
