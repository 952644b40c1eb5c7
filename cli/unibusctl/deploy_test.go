package main

import (
	"bufio"
	"bytes"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// A rendered file has the same owner and mode whether `deploy` installs it or
// tmpfiles.d corrects a copy that was made by hand.
func TestDeployOwnersAreThoseOfTmpfiles(t *testing.T) {
	f, err := os.Open("../../deploy/systemd/tmpfiles.d/unibus.conf")
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close() //nolint:errcheck // the file was only read
	var rules [][]string
	for lines := bufio.NewScanner(f); lines.Scan(); {
		if w := strings.Fields(lines.Text()); len(w) == 5 && w[0] == "z" {
			rules = append(rules, w)
		}
	}
	l := newConfigFixture(t)
	l.render(0, "n1")
	for name := range l.readTree("n1") {
		got := remote.File{Name: name}.Target()
		i := slices.IndexFunc(rules, func(w []string) bool { ok, _ := path.Match(w[1], got.Path); return ok })
		if i < 0 {
			t.Errorf("tmpfiles.d does not know %s", got.Path)
			continue
		}
		if want := rules[i][2] + " " + rules[i][3] + ":" + rules[i][4]; want != fmt.Sprintf("%04o %s", got.Mode, got.Owner) {
			t.Errorf("%s is staged %04o %s, and tmpfiles.d says %s", got.Path, got.Mode, got.Owner, want)
		}
		if private := bytes.Contains([]byte(l.read("n1/"+name)),
			[]byte("PRIVATE KEY")) || filepath.Ext(name) == ".nk" || name == nodeconf.SecretsConf; private != got.Secret {
			t.Errorf("%s: secret is %v", name, got.Secret)
		}
		if got.Secret && got.Mode&0o007 != 0 {
			t.Errorf("%s is a secret and staged with mode %04o", name, got.Mode)
		}
	}
}

// Errors in the inventory are refused before any node is contacted, with the line of
// the error: a row without ssh, two rows for one machine, a placeholder.
func TestDeployInventory(t *testing.T) {
	l := newConfigFixture(t)
	row := func(n, ssh string) string {
		return fmt.Sprintf("NODE_%s=\"n%s%s public=198.18.0.%s private=10.0.0.%s\"\n", n, n, ssh, n, n)
	}
	for name, c := range map[string]struct{ rows, want string }{
		"none":        {row("1", " ssh=root@a.test") + row("2", "") + row("3", " ssh=c.test"), "nodes.env:4: n2: ssh=USER@HOST is missing"},
		"same":        {row("1", " ssh=root@a.test") + row("2", " ssh=root@a.test") + row("3", " ssh=c.test"), "nodes.env:4: n1 and n2 are the same machine"},
		"placeholder": {row("1", " ssh=root@a.test") + row("2", " ssh=<user>@b.test") + row("3", " ssh=c.test"), "nodes.env:4: n2: ssh=<user>@b.test is a placeholder"},
		"option":      {row("1", " ssh=-oProxyCommand=x") + row("2", " ssh=b.test") + row("3", " ssh=c.test"), "nodes.env:3: n1: ssh=-oProxyCommand=x is not"},
	} {
		l.write("nodes.env", "UNIBUS_CLUSTER=unibus\nROUTE_NETWORK=private\n"+c.rows)
		if out := l.mustRun(1, "deploy", "start", "--inventory", l.path("nodes.env"), "--yes"); !strings.Contains(out, c.want) {
			t.Errorf("%s: %s, want %q", name, out, c.want)
		}
	}
}
