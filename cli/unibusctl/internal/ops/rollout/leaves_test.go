package rollout

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/internal/natsd/sys"
)

func allowingLeaves() *clusterFacts {
	f := matchingCluster().change("account shop", applied.Alters)
	f.inventory.Accounts[0].AllowsLeaves = true
	for _, n := range f.Nodes {
		n.Host.Ports = inventory.DefaultPorts()
	}
	return f
}

func TestPlanForLeaves(t *testing.T) {
	p, err := makePlan(*allowingLeaves().with(func(f *clusterFacts) {
		f.Nodes[2].Running.Metadata = map[string]string{sys.LeafAccountsKey: "farm"}
		f.Nodes[2].listening = []int{7422}
	}))
	if err != nil || summarizeSteps(p) != "n1:nats n2:nats n3:reload" || !strings.Contains(p.Steps[0].Why, "port 7422") {
		t.Errorf("%+v, %v", p, err)
	}
	for want, f := range map[string]*clusterFacts{
		"port 7422 of n2": allowingLeaves().with(func(f *clusterFacts) { f.Nodes[1].listening = []int{7422} }),
		"needs all nodes": allowingLeaves().switchOff(2),
		"cannot both allow": allowingLeaves().with(func(f *clusterFacts) {
			f.Nodes[0].Running.Metadata = map[string]string{sys.AppSharesKey: "from=shop to=hq subjects=a"}
		}),
	} {
		if _, err := makePlan(*f); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%v, want a refusal with %q", err, want)
		}
	}
}

func TestOutdatedLinks(t *testing.T) {
	got := OutdatedLinks(allowingLeaves().inventory, []applied.Change{
		{Item: "share from=hq to=shop subjects=a", Effect: applied.Adds},
		{Item: "share from=hq to=stats subjects=a", Effect: applied.Ends},
		{Item: "account farm", Effect: applied.Ends},
		{Item: "account new", Effect: applied.Adds},
	})
	if !slices.Equal(got, []bus.AppAccount{"farm", "shop"}) {
		t.Errorf("got %q", got)
	}
	if f := allowingLeaves(); OutdatedLinks(f.inventory, f.Changes) != nil {
		t.Error("a changed limit ends links")
	}
}
