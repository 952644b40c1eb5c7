package main

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/fstest"
)

// The check rejects a stale page without changing it, and an update keeps the introduction.
func TestUpdatePage(t *testing.T) {
	path := filepath.Join(t.TempDir(), "page")
	if err := os.WriteFile(path, []byte("intro\n"+marker+"old"), 0o600); err != nil {
		t.Fatal(err)
	}
	if updatePage(path, "new", true) == nil {
		t.Error("a stale page passed the check")
	}
	if err := updatePage(path, "old", true); err != nil {
		t.Error(err)
	}
	err := updatePage(path, "new", false)
	if page, _ := os.ReadFile(path); err != nil || string(page) != "intro\n"+marker+"new" {
		t.Errorf("got %q, %v", page, err)
	}
}

// Each way of declaring a metric yields its label names, and never its label values.
func TestMetricDeclarations(t *testing.T) {
	const shared = `package p
		var _ = NewGauge(Opts{Name: "unibus_a", Help: "A.", ConstLabels: Labels{"service": "x"}})`
	got, err := renderMetrics(fstest.MapFS{
		"services/authcallout/a.go": {Data: []byte(shared)},
		"services/membership/a.go": {Data: []byte(shared + `
			var _ = sink.gauge(1, "unibus_b", "B " + "*.", "role", "api", "kind", kind)
			var _ = counterVec("unibus_c", "C.", "why", "late", "lost")
			var _ = streamDesc("unibus_d", "D.", "consumer")
			var _ = NewDesc("unibus_e", "E.", []string{"peer"}, nil)`)},
	})
	want := strings.ReplaceAll(`
## Both services

- 'unibus_a{service}': A.

## unibus-membership

- 'unibus_b{role, kind}': B \*.
- 'unibus_c{why}': C.
- 'unibus_d{app_account, stream, consumer}': D.
- 'unibus_e{peer}': E.

## unibus-authcallout
`, "'", "`")
	if err != nil || got != want {
		t.Errorf("got %s, %v", got, err)
	}
}

func TestAlertPlaceholders(t *testing.T) {
	got := replaceTemplates("{{ with $labels.c }}Consumer {{ . }}{{ else }}A consumer{{ end }} on {{ $labels.node }}: {{ $value | humanize }}")
	if got != "A consumer on NODE: VALUE" {
		t.Error(got)
	}
}

// A struct is listed with its embedded and nested fields, and a reference that no longer resolves is an error.
func TestJSONOutput(t *testing.T) {
	source := func(text string) *fstest.MapFile {
		return &fstest.MapFile{Data: []byte(strings.ReplaceAll(text, "'", "`"))}
	}
	tree := fstest.MapFS{
		"docs/reference/openapi.json": source(`{"components": {"schemas": {"User": {}}}}`),
		"internal/q/a.go":             source(`package q`),
		"bus/a.go":                    source(`package bus; type User struct{}; type Key [32]byte; func (Key) MarshalText() {}`),
		"cli/p/a.go": source(`package p
			import "unibus.internal/bus"
			type report struct {
				extent
				Key    bus.Key    'json:"key,omitempty" doc:"A *key."'
				Users  []bus.User 'json:"users"'
				Old    *extent    'json:"old"'
				New    []extent   'json:"new"'
				Secret string     'json:"-"'
				cache  int
			}
			type extent struct { Last uint64 'json:"last"' }`),
	}
	got, err := renderJSONOutput(tree, "## run\n\n- Result: @p.report\n")
	want := strings.ReplaceAll(`
## run

- Result:
  - 'last' (number)
  - 'key' (string, optional): A \*key.
  - 'users' (list of 'User')
  - 'old' (object)
    - 'last' (number)
  - 'new' (list of object, as in 'old')
`, "'", "`")
	if err != nil || got != want {
		t.Errorf("got %s, %v", got, err)
	}
	if _, err := renderJSONOutput(tree, "@p.renamed"); err == nil {
		t.Error("an unknown type was accepted")
	}
}
