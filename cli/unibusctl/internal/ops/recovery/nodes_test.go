package recovery

import (
	"crypto/rand"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// render returns the files that a node gets from the directory.
func (d directory) render() map[string][]byte {
	files := map[string][]byte{}
	node := nodeconf.Node{Inventory: d.inventory, Secrets: d.secrets, PKI: d.cas, Name: "n1", Etc: remote.EtcDir, State: remote.State}
	for _, f := range must(node.Files()) {
		files[f.Name] = f.Data
	}
	return files
}

// At each stage of each rotation the file of that stage is accepted. After the last, none is that has the old key, not even with
// the vote of a node that has missed the rotation.
func TestOutdatedFileIsRefused(t *testing.T) {
	d := newDirectory(t)
	rotations := map[string]func(stage string) error{}
	for _, s := range nodeconf.Secrets() {
		rotations[s.Name] = func(stage string) error { return s.ApplyStage(d.secrets, stage, rand.Reader) }
	}
	for _, role := range pki.CAs() {
		rotations[string(role)] = func(stage string) error {
			return d.cas.ApplyStage(issuer, d.inventory.Nodes, must(d.cas.Rotation(role)), stage, must(d.cas.Signers(noon)))
		}
	}
	for name, advance := range rotations {
		behind := d.render()
		var outdated []*File
		var cluster NodeFiles
		for _, stage := range []string{pki.StageTrust, pki.StageIssue, pki.StageRetire} {
			outdated = append(outdated, d.collect())
			check(advance(stage))
			current := d.render()
			cluster = NodeFiles{"n1": current, "n2": current, "n3": behind}
			if err := d.collect().CheckCurrent(cluster); err != nil {
				t.Errorf("%s, %s: %v", name, stage, err)
			}
		}
		for i, f := range outdated {
			if f.CheckCurrent(cluster) == nil {
				t.Errorf("%s: the file from before stage %d is accepted", name, i+1)
			}
		}
	}
}

func TestDecideAdmin(t *testing.T) {
	var own bus.UserKey
	other := bus.UserKey{1}
	for name, test := range map[string]struct {
		holder     *bus.UserInfo
		mayReplace bool
		want       AdminAction
	}{
		"a free handle": {nil, false, AdminAdded},
		"a second run":  {&bus.UserInfo{SignPub: own, Role: bus.Admin, Status: bus.Active}, true, AdminKept},
		"a lost key":    {&bus.UserInfo{SignPub: other, Role: bus.Admin, Status: bus.Active}, true, AdminReplaced},
		"a colleague":   {&bus.UserInfo{SignPub: other, Role: bus.Admin, Status: bus.Active}, false, ""},
		"a member":      {&bus.UserInfo{SignPub: other, Role: bus.Member, Status: bus.Active}, true, ""},
		"revoked":       {&bus.UserInfo{SignPub: other, Role: bus.Admin, Status: bus.Revoked}, true, ""},
		"expired":       {&bus.UserInfo{SignPub: own, Role: bus.Admin, Status: bus.Active, Expired: true}, true, ""},
	} {
		if got, err := DecideAdmin(test.holder, own, test.mayReplace); got != test.want || (err == nil) == (got == "") {
			t.Errorf("%s: %q, %v", name, got, err)
		}
	}
}

// An operator who has guessed a handle must see that their former key stays valid.
func TestRestorePlanNamesAdmins(t *testing.T) {
	admins := []bus.Handle{"alice", "bob"}
	for handle, want := range map[bus.Handle][2]string{
		"alice": {"former key is revoked", "lost: bob"},
		"admin": {"a NEW admin", "lost: alice, bob"},
	} {
		own, others := DescribeTakeover(admins, handle), DescribeOtherAdmins(admins, handle)
		if !strings.Contains(own, want[0]) || !strings.HasSuffix(others, want[1]) {
			t.Errorf("%s: %q, and %q", handle, own, others)
		}
	}
	if others := DescribeOtherAdmins(admins[:1], "alice"); others != "" {
		t.Errorf("the only admin: %q", others)
	}
}

func TestMoveNode(t *testing.T) {
	found := inventory.Node{SSH: "root@new", Public: "198.18.0.9", Private: "10.0.0.9"}
	for lost, want := range map[inventory.Node][]string{
		{SSH: "root@old", Public: "198.18.0.1", Private: "10.0.0.1"}: {"198.18.0.9", "10.0.0.9"},
		{SSH: "root@old", Public: "bus1.test", AltNames: "bus.test"}: {"198.18.0.9", "10.0.0.9", "bus.test", "bus1.test"},
		{SSH: "root@new", Public: "bus1.test", Private: "10.0.0.1"}:  {"bus1.test", "10.0.0.9"},
	} {
		if got := MoveNode(lost, found); got.SSH != found.SSH || !slices.Equal(got.Addresses(), want) {
			t.Errorf("%+v became %+v", lost, got)
		}
	}
}

// Addresses and comments are no change, but nothing hides behind them.
func TestChangedLines(t *testing.T) {
	got := ChangedLines([]byte("# a\nNODE_1=\"n1 public=a\"\nA=1\nB=1\n"), []byte("B=1\r\nNODE_1=\"n1 public=b\" # c\r\nNODE_2=\"n2\" C=1\r\n"))
	if want := []string{"- A=1", `+ NODE_2="n2" C=1`}; !slices.Equal(got, want) {
		t.Errorf("got %q, want %q", got, want)
	}
}
