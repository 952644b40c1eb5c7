//go:build linux

package grow

import (
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/local/localtest"
)

func TestGrowRefusesAnUnfitInventory(t *testing.T) {
	const fit = "UNIBUS_CLUSTER=unibus\nROUTE_NETWORK=public\nNODE_1=\"n1 ssh=a public=a.lan\"\n" +
		"NODE_2=\"n2 ssh=b public=b.lan\"\nNODE_3=\"n3 ssh=c public=c.lan\"\n"
	c := localtest.Configured(t)
	must(t, c.SaveProfile())
	for _, tt := range []struct{ old, new, file, want string }{
		{"", "", "", ""},
		{"=unibus", "=other", "", "UNIBUS_CLUSTER=unibus"},
		{"n3 ", "bus3 ", "", "cannot be renamed"},
		{"b.lan", "127.0.0.1", "", "loopback"},
		{"ssh=b ", "", "", "ssh=USER@HOST is missing"},
		{"ssh=b ", "ssh=a ", "", "the same machine"},
		{"", "", "secrets", "is left alone"},
		{"", "", "pki", "is left alone"},
	} {
		dir := t.TempDir()
		path := filepath.Join(dir, "nodes.env")
		must(t, os.WriteFile(path, []byte(strings.Replace(fit, tt.old, tt.new, 1)), 0o600))
		if tt.file != "" {
			must(t, os.Mkdir(filepath.Join(dir, tt.file), 0o700))
		}
		_, err := newGrowth(c, TargetHosts{TargetFile: path})
		if (err == nil) != (tt.want == "") || (err != nil && !strings.Contains(err.Error(), tt.want)) {
			t.Errorf("%+v: %v", tt, err)
		}
	}
}

// Root copies the keys of the service, whose user must not get root's own files copied to the nodes.
func TestGrowFollowsNoLinkOutOfTheDirectory(t *testing.T) {
	c := localtest.Configured(t)
	must(t, c.SaveProfile())
	outside := filepath.Join(t.TempDir(), "private")
	must(t, os.WriteFile(outside, []byte("private"), 0o600))
	must(t, os.Symlink(outside, c.Path("nats.conf")))
	g := &growth{Cluster: c, targetDir: t.TempDir()}
	if err := g.copyKeys(); err == nil || localfile.Exists(g.targetPath("nats.conf")) {
		t.Errorf("the link was followed: %v", err)
	}
}

func TestOnlyARefusalProvesAStop(t *testing.T) {
	refused := &net.OpError{Op: "dial", Err: os.NewSyscallError("connect", syscall.ECONNREFUSED)}
	for _, x := range []struct {
		err        error
		dead, want bool
	}{
		{nil, false, false},
		{nil, true, false},
		{refused, false, true},
		{os.ErrDeadlineExceeded, false, false},
		{syscall.EHOSTUNREACH, false, false},
		{os.ErrDeadlineExceeded, true, true},
	} {
		if err := checkStopped(inventory.Node{Name: "n3"}, x.err, x.dead); (err == nil) != x.want {
			t.Errorf("%v, declared dead %t: %v", x.err, x.dead, err)
		}
	}
}

func TestOnlyOneNodeStartsEmpty(t *testing.T) {
	must(t, checkAtMostOneEmpty([]string{"n3"}))
	if checkAtMostOneEmpty([]string{"n3", "n2"}) == nil {
		t.Error("two nodes may start without data")
	}
}

func TestSharesMoveToThreeMachines(t *testing.T) {
	ordersShare := bus.AppShare{From: "shop", To: "stats", Kind: bus.ShareSubjects, Subject: "orders.>"}
	with := &inventory.Inventory{Shares: []bus.AppShare{ordersShare}}
	without := &inventory.Inventory{}
	for _, c := range []struct {
		current, target *inventory.Inventory
		want            string
	}{
		{with, with, "<nil>"},
		{with, without, "lacks the share"},
		{without, with, "which doesn't exist in the local cluster"},
	} {
		if err := checkTargetHasAccounts(c.current, c.target); !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%v, want %q", err, c.want)
		}
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
