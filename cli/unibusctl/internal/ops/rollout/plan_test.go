package rollout

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
)

// matchingCluster returns three nodes that run what the files say.
func matchingCluster() *clusterFacts {
	f := &clusterFacts{
		inventory: &inventory.Inventory{Accounts: []inventory.Account{{Name: "shop"}}},
		level:     stream.NewestLevel,
		members:   []string{"n1", "n2", "n3"},
		accounts:  bus.AppAccountList{Accounts: []bus.AppAccountInfo{{Name: "shop"}}},
	}
	for _, name := range f.members {
		h := &remote.Host{Name: name}
		f.inventory.Nodes = append(f.inventory.Nodes, h.Node)
		f.Nodes = append(f.Nodes, NodeFacts{
			Host: h, IsDeployed: true, Trial: deploy.Trial{Digest: "old"},
			Running: sys.Varz{ConfigDigest: "sha256:old"},
			Units:   []remote.Unit{{Name: ServerUnit, State: "active"}, {Name: "unibus-membership", State: "active"}},
		})
	}
	return f
}

func (f *clusterFacts) change(item applied.Item, effect applied.Effect, marks ...string) *clusterFacts {
	f.Changes = append(f.Changes, applied.Change{Item: item, Effect: effect, Text: string(item)})
	for i := range f.Nodes {
		f.Nodes[i].Trial.Digest = "new"
		f.Nodes[i].Restarts = marks
	}
	return f
}

func (f *clusterFacts) switchOff(i int) *clusterFacts {
	f.Nodes[i] = NodeFacts{Host: f.Nodes[i].Host, Err: errors.New("off"), DownReason: "off"}
	return f
}

func (f *clusterFacts) with(edit func(*clusterFacts)) *clusterFacts {
	edit(f)
	return f
}

func summarizeSteps(p Plan) string {
	var words []string
	for _, s := range p.Steps {
		if s.Reload {
			words = append(words, s.Node+":reload")
		}
		for _, unit := range s.Restart {
			words = append(words, s.Node+":"+strings.TrimPrefix(unit, "unibus-"))
		}
	}
	return strings.Join(words, " ")
}

func replaceProgram(f *clusterFacts) {
	f.Nodes[0].Units[1].StaleReason = "program"
	f.Nodes[0].unitsWithNewBinary = []string{"unibus-membership"}
}

func TestPlanChoosesTheMildestAction(t *testing.T) {
	limit := func() *clusterFacts { return matchingCluster().change("account shop", applied.Raises) }
	markDue := func(f *clusterFacts) { f.Nodes[2].pendingRestarts = []string{deploy.ConfigMark} }
	for name, c := range map[string]struct {
		facts *clusterFacts
		want  string
	}{
		"nothing":                  {matchingCluster(), ""},
		"a limit":                  {limit(), "n1:reload n2:reload n3:reload"},
		"a limit with a node down": {limit().switchOff(1), "n1:reload n3:reload"},
		"a fixed setting":          {matchingCluster().change("nats.conf", applied.Alters, deploy.ConfigMark), "n1:nats n2:nats n3:nats"},
		"an interrupted restart":   {limit().with(markDue), "n1:reload n2:reload n3:nats"},
		"a setting taken back":     {matchingCluster().with(markDue), ""},
		"a new package":            {matchingCluster().with(replaceProgram), ""},
		"with --programs":          {matchingCluster().with(replaceProgram).with(func(f *clusterFacts) { f.InstallsPrograms = true }), "n1:membership"},
		"a stopped node goes first": {matchingCluster().change("nats.conf", applied.Alters, deploy.ConfigMark).with(func(f *clusterFacts) {
			f.Nodes[2].DownReason = "stopped"
			f.Nodes[2].Units[1].State = "failed"
		}), "n3:nats n3:membership n1:nats n2:nats"},
		"a missed account": {matchingCluster().with(func(f *clusterFacts) {
			f.accounts.Accounts[0].MissingOn = []string{"n2"}
			f.accounts.Accounts[0].Usage.Connections = 1
		}), "n2:nats"},
	} {
		p, err := makePlan(*c.facts)
		if got := summarizeSteps(p); got != c.want || cmp.Or(err, p.CheckDone()) != nil {
			t.Errorf("%s: %q, %v, %v; want %q", name, got, err, p.CheckDone(), c.want)
		}
	}
}

// A node that doesn't answer at its new address is restarted first. That is refused for a dead host, and for two nodes at once.
func TestPlanForNewAddresses(t *testing.T) {
	move := func(f *clusterFacts, i int) *clusterFacts {
		f.change(applied.Node.Item(f.Nodes[i].Host.Name), applied.Alters)
		f.Nodes[i].HasNewAddresses = true
		f.Nodes[i].Running = sys.Varz{}
		f.Nodes[i].DownReason = "its server does not answer"
		return f
	}
	if p, err := makePlan(*move(matchingCluster(), 1)); err != nil || summarizeSteps(p) != "n2:nats n1:reload n3:reload" {
		t.Errorf("one node: %q, %v", summarizeSteps(p), err)
	}
	for want, f := range map[string]*clusterFacts{
		"addresses of n2 and n3": move(move(matchingCluster(), 1), 2),
		"while node n2 is down":  move(matchingCluster(), 1).switchOff(1),
		"while node n3 is down":  move(matchingCluster(), 1).switchOff(2),
	} {
		if _, err := makePlan(*f); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// --restart affects only the servers that have yet to load the edited nats.conf.
func TestRestartFlagNeedsAnEdit(t *testing.T) {
	f := matchingCluster().change("account shop", applied.Raises)
	f.restartsForSettings = true
	f.Nodes[2].OutdatedNATSConf = new("")
	if p, err := makePlan(*f); err != nil || summarizeSteps(p) != "n1:reload n2:reload n3:nats" {
		t.Errorf("%q, %v", summarizeSteps(p), err)
	}
}

func addAccountWithShare(f *clusterFacts) {
	f.inventory.Shares = []bus.AppShare{{From: "shop", To: "stats"}}
}

func TestPlanRefuses(t *testing.T) {
	for want, f := range map[string]*clusterFacts{
		"needs all nodes: restart":          matchingCluster().change("nats.conf", applied.Raises, deploy.ConfigMark).switchOff(2),
		"needs all nodes: account chat":     matchingCluster().change("account chat", applied.Adds).switchOff(2),
		"needs all nodes: key ops":          matchingCluster().change("key ops", applied.Alters).switchOff(0),
		"too few nodes":                     matchingCluster().switchOff(0).switchOff(1),
		"would then run different binaries": matchingCluster().change("setting X", applied.Alters, "unibus-membership").with(replaceProgram),
		"n4 is a node of the cluster":       matchingCluster().with(func(f *clusterFacts) { f.members = append(f.members, "n4") }),
		"n3 rejects the configuration":      matchingCluster().with(func(f *clusterFacts) { f.Nodes[2].Trial.Invalid = "a typo" }),
		"n2 has an earlier release":         matchingCluster().with(func(f *clusterFacts) { f.Nodes[1].HasOlderPrograms = true }),
		"while it has streams": matchingCluster().with(func(f *clusterFacts) {
			f.inventory.Accounts = nil
			f.accounts.Accounts[0].Streams = []bus.AppStream{{Account: "shop", Name: "CACHE", Memory: true}}
		}),
	} {
		if _, err := makePlan(*f); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%v, want a refusal with %q", err, want)
		}
	}
}

// The living nodes get such a change, but neither that run nor its repetition succeeds.
func TestEndOfAccessIsNotDoneWithANodeDown(t *testing.T) {
	for _, f := range []*clusterFacts{
		matchingCluster().change("share x", applied.Ends).change("account shop", applied.Raises),
		matchingCluster().change("account shop", applied.Alters),
		matchingCluster(),
	} {
		if p, err := makePlan(*f.switchOff(2)); err != nil || bus.CodeOf(p.CheckDone()) != bus.Unavailable {
			t.Errorf("%v is reported as done: %v", f.Changes, err)
		}
	}
}

func TestPlanLoadsAnAccountBeforeItsShare(t *testing.T) {
	f := matchingCluster().with(addAccountWithShare)
	f.inventory.Accounts = append(f.inventory.Accounts, inventory.Account{Name: "stats"})
	for _, want := range []int{1, 0} {
		if p, err := makePlan(*f); err != nil || len(p.deferredShares) != want {
			t.Errorf("%d shares wait, want %d: %v", len(p.deferredShares), want, err)
		}
		f.accounts.Accounts = append(f.accounts.Accounts, bus.AppAccountInfo{Name: "stats"})
	}
}

func TestPlanNamesLosses(t *testing.T) {
	f := matchingCluster().change("nats.conf", applied.Alters, deploy.ConfigMark)
	f.Nodes[0].clients = 12
	f.accounts.Accounts = []bus.AppAccountInfo{
		{Name: "chat", Usage: bus.AppAccountLimits{Connections: 1}},
		{
			Name: "shop", Usage: bus.AppAccountLimits{Disk: 5}, Limits: bus.AppAccountLimits{Disk: 9},
			Streams: []bus.AppStream{{Account: "shop", Name: "CACHE", Memory: true, SingleReplica: true, Nodes: []string{"n2"}}},
		},
	}
	p, _ := makePlan(*f)
	for _, want := range []string{
		"account chat loses its 1 connection", "shop uses more disk", "n1 closes its 12 connections", "shop/CACHE, in memory: a restart loses",
	} {
		if !strings.Contains(strings.Join(p.Warnings, "\n"), want) {
			t.Errorf("%q lacks %q", p.Warnings, want)
		}
	}
}

// An edit of nats.conf could stop a server, so it waits for a node that is down, unless it repairs that node.
func TestPlanOfAnEditWithANodeDown(t *testing.T) {
	f := matchingCluster().change(applied.NATSConf.Item(""), applied.Alters)
	f.Nodes[0].OutdatedNATSConf = new("")
	f.Nodes[2].Running = sys.Varz{}
	f.Nodes[2].DownReason = "its server does not answer"
	if _, err := makePlan(*f); !strings.Contains(fmt.Sprint(err), "could stop a second server") {
		t.Errorf("with n3 down: %v", err)
	}
	f.Nodes[2].IsBroken = true
	p, err := makePlan(*f)
	if first := p.Steps[0]; err != nil || first.Node != "n3" || !first.restartsServer() || first.needsGate() || !p.Steps[1].TriesSettings {
		t.Errorf("with n3 stopped by its file: %+v, %v", p.Steps, err)
	}
}

func TestNodesThatKeepAFailedEdit(t *testing.T) {
	p := Plan{Steps: []Step{{Node: "n1", TriesSettings: true}, {Node: "n2", TriesSettings: true}, {Node: "n3", TriesSettings: true}}}
	for failed, want := range map[string]string{"n1": "", "n2": "n1", "n3": "n1 n2"} {
		r := Rollout{Plan: p, Survivors: strings.Fields(want)}
		if got := strings.Join(r.nodesWithEdit(), " "); got != want {
			t.Errorf("after a failure on %s: got %q, want %q", failed, got, want)
		}
	}
	p.Steps[2].TriesSettings = false
	if got := strings.Join((&Rollout{Plan: p}).nodesWithEdit(), " "); got != "n3" {
		t.Errorf("n3 had the edit from an earlier run: got %q", got)
	}
}

func TestPlanMentionsNewPacing(t *testing.T) {
	for name, c := range map[string]struct {
		edit func(*clusterFacts)
		want bool
	}{
		"it is already active":       {func(*clusterFacts) {}, false},
		"apply copies the unit":      {func(f *clusterFacts) { f.Nodes[1].Files = []string{"/usr/lib/systemd/system/unibus-pace.path"} }, true},
		"a package brought the unit": {func(f *clusterFacts) { f.Nodes[1].isPacingPending = true }, true},
		"it is turned off": {func(f *clusterFacts) {
			f.Nodes[1].isPacingPending = true
			f.inventory.ConnectionPacing = "off"
		}, false},
	} {
		p, _ := makePlan(*matchingCluster().with(c.edit))
		if got := slices.Contains(p.Warnings, inventory.PacingNote); got != c.want {
			t.Errorf("%s: the plan mentions pacing: %t, want %t", name, got, c.want)
		}
	}
}

// An edited local.conf can't be rolled back, so no running server loads one while another node is down.
func TestPlanOfALocalConfEdit(t *testing.T) {
	edited := func(nodes ...int) *clusterFacts {
		f := matchingCluster().change("account shop", applied.Raises)
		for _, i := range nodes {
			f.Nodes[i].IsLocalConfEdited = true
		}
		return f
	}
	makeN2Unready := func(f *clusterFacts) { f.Nodes[1].DownReason = "it is not ready" }
	breakN1 := func(f *clusterFacts) {
		f.Nodes[0].Running = sys.Varz{}
		f.Nodes[0].DownReason = "its server does not answer"
		f.Nodes[0].IsBroken = true
	}

	for name, c := range map[string]struct {
		facts     *clusterFacts
		isAllowed bool
	}{
		"all nodes are up":                      {edited(0, 1, 2), true},
		"unchanged files with a node down":      {edited().switchOff(0), true},
		"the correction of an unready node":     {edited(1).with(makeN2Unready), true},
		"a node is down":                        {edited(1).switchOff(0), false},
		"another node is unready":               {edited(2).with(makeN2Unready), false},
		"an unready node beside a stopped one":  {edited(1).with(makeN2Unready).switchOff(0), false},
		"the stopped node is revived too, late": {edited(1).with(breakN1), false},
	} {
		p, err := makePlan(*c.facts)
		if (err == nil) != c.isAllowed || (err != nil && !strings.Contains(err.Error(), "edited local.conf")) {
			t.Errorf("%s: %q, %v", name, summarizeSteps(p), err)
		}
	}

	if p, _ := makePlan(*edited(0, 2)); len(p.Drift) != 2 || !strings.HasPrefix(p.Drift[1], "n3 has an edited local.conf") {
		t.Errorf("the plan lists these edits: %q", p.Drift)
	}
}
