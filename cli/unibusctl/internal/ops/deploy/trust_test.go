package deploy

import (
	"crypto/rand"
	"errors"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// A stage refuses secrets that the nodes do not know, and a CA that they have rotated out. It accepts secrets that are
// being rotated, and tolerates one outdated node.
func TestStageOfWhatTheNodesKnow(t *testing.T) {
	o, dir := setupThreeNodes(t)
	// On these nodes /etc/unibus is a directory, too.
	if err := os.WriteFile(filepath.Join(dir, "bin", "ssh"), []byte(`#!/bin/sh
for word; do host=$last; last=$word; done
export NODE="`+dir+`/${host#*@}"
[ ! -e "$NODE/off" ] || exit 255
sed -e "s|^base=.*|base=$NODE|" -e "s|/etc/unibus|$NODE/etc|g" | sh -s | sed "s|$NODE/etc|/etc/unibus|g"
`), 0o700); err != nil {
		t.Fatal(err)
	}
	inv, err := inventory.Read(o.Inventory)
	if err != nil {
		t.Fatal(err)
	}
	made := func(name string) Sources {
		t.Helper()
		c := Sources{Secrets: filepath.Join(dir, name, "secrets"), PKI: filepath.Join(dir, name, "pki")}
		m := pki.Issuer{Now: time.Now(), Rand: rand.Reader}
		_, err := nodeconf.Init(c.Secrets, rand.Reader, false)
		err = errors.Join(err, pki.Dir(c.PKI).Init(m, nil, false))
		if _, _, issued := pki.Dir(c.PKI).Issue(m, inv.Path, inv.Nodes, false); err != nil || issued != nil {
			t.Fatal(err, issued)
		}
		return c
	}
	ours, other := made("ours"), made("other")
	install := func(c Sources, names ...string) {
		t.Helper()
		for _, name := range names {
			files, err := nodeconf.Node{
				Inventory: inv, Name: name, Secrets: c.Secrets, PKI: pki.Dir(c.PKI),
				Etc: remote.EtcDir, State: remote.State,
			}.Files()
			if err == nil {
				_, err = remote.Install(files, filepath.Join(dir, name, "etc"))
			}
			if err != nil {
				t.Fatal(err)
			}
		}
	}
	check := func(what string, c Sources, want, hint string) {
		t.Helper()
		o.Only = []string{"n3"}
		d, err := newDeployment(quietConsole(), o)
		if err != nil {
			t.Fatal(err)
		}
		err = d.checkSecretsAndCAs(t.Context(), c)
		e := new(bus.Error)
		if (err == nil) != (want == "") || (err != nil && (!errors.As(err, &e) || !strings.Contains(err.Error(), want) ||
			!strings.Contains(e.Hint, hint))) {
			t.Errorf("%s: %v, with the hint %q", what, err, e.Hint)
		}
	}
	check("a new cluster", other, "", "")
	install(ours, "n1", "n2")
	check("a new node", ours, "", "")
	check("a new node, and other secrets", other, "doesn't match the cluster (authcallout-auth", "config recover --secrets "+other.Secrets)
	check("a new node, and another CA", Sources{Secrets: ours.Secrets, PKI: other.PKI}, "n1, n2 do not trust", "pki rotate-ca")
	install(other, "n3")
	check("a node that was away", ours, "", "")
	check("what only that node knows", other, "n1, n2", "--node n1")
	for _, s := range nodeconf.Secrets() {
		for _, stage := range []string{pki.StageTrust, pki.StageIssue} {
			if err := s.ApplyStage(ours.Secrets, stage, rand.Reader); err != nil {
				t.Fatal(err)
			}
		}
	}
	check("a replacement of all secrets", ours, "", "")
	if err := os.WriteFile(filepath.Join(dir, "n2", "off"), nil, 0o600); err != nil {
		t.Fatal(err)
	}
	check("without a node that does not change", ours, "", "")
}
