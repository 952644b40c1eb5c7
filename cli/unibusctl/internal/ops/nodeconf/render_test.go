package nodeconf

import (
	"bytes"
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/internal/natsd/stream"
)

var update = flag.Bool("update", false, "rewrite deploy/nats from the templates")

// The storage limits of the accounts leave 30 % of a node's storage free, and CTRL has
// space for all of its buckets.
func TestStorageLimitsFitBuckets(t *testing.T) {
	var reserved int64
	for _, s := range stream.Definitions() {
		reserved += s.MaxBytes
	}
	for _, store := range []int{16, 17, 20, 1000} {
		c := splitStorage(store)
		if reserved > int64(c.CtrlNode)<<30 {
			t.Errorf("the buckets reserve %d bytes of a node, CTRL may have %d GiB", reserved, c.CtrlNode)
		}
		if (c.CtrlNode+c.BusNode)*10 >= store*7 {
			t.Errorf("CTRL %d + BUS %d are not below 70 %% of %d", c.CtrlNode, c.BusNode, store)
		}
	}
}

// TestDeployNATS compares deploy/nats, and the environment files in
// deploy/systemd, with the output of the templates. An operator reads these files
// before there is a cluster. `go test -run TestDeployNATS -update` rewrites them.
func TestDeployNATS(t *testing.T) {
	const dir = "../../../../../deploy/nats"
	inv := exampleInventory(t, dir+"/nodes.env.example")
	public, both := map[string]string{}, map[string][]string{}
	for _, k := range Keys() {
		public[k.Name] = "<public key of " + k.File() + ">"
		both[k.Name] = []string{public[k.Name]}
	}
	c := newNodeConfig(inv, inv.Nodes[0], &secrets{
		publicKeys: public, acceptedPublicKeys: both,
		routePassword: "<" + routePasswordFile + ">",
		backupLogins: map[string][]string{
			"membership-ctrl": {"<backup login of membership-ctrl.nk>"}, "ops": {"<backup login of ops.nk>"},
		},
	}, "/etc/unibus", "/var/lib/unibus")
	files := renderTemplates(c)
	for _, f := range files {
		path := "../../../../../deploy/systemd/" + f.Name + ".example"
		if name, ok := strings.CutPrefix(f.Name, "nats/"); ok {
			path = filepath.Join(dir, filepath.FromSlash(name))
		}
		if *update {
			if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
				t.Fatal(err)
			}
			if err := os.WriteFile(path, f.Data, 0o644); err != nil {
				t.Fatal(err)
			}
		}
		if got, err := os.ReadFile(path); err != nil || !bytes.Equal(got, f.Data) {
			t.Errorf("%s is not what the templates give (%v); go test -run TestDeployNATS -update", path, err)
		}
	}
}

// exampleInventory reads the example inventory. inventory.Read refuses its
// documentation addresses, so exampleInventory replaces them by real ones for the
// parser, and then restores them.
func exampleInventory(t *testing.T, path string) *inventory.Inventory {
	t.Helper()
	example, err := os.ReadFile(path)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := inventory.Read(path); err == nil {
		t.Errorf("%s is accepted as it is", path)
	}
	const documentation, real = "192.0.2.", "198.18.0."
	filled := filepath.Join(t.TempDir(), "nodes.env")
	if err := os.WriteFile(filled, bytes.ReplaceAll(example, []byte(documentation), []byte(real)), 0o600); err != nil {
		t.Fatal(err)
	}
	inv, err := inventory.Read(filled)
	if err != nil {
		t.Fatal(err)
	}
	for i := range inv.Nodes {
		inv.Nodes[i].Public = strings.Replace(inv.Nodes[i].Public, real, documentation, 1)
	}
	return inv
}
