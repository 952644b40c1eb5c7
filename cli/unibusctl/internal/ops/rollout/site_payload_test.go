package rollout

import (
	"strings"
	"testing"
)

func TestPlanNamesSitesIfMaxPayloadChanges(t *testing.T) {
	for _, c := range []struct {
		name       string
		maxPayload int
		sites      []string
		want       string // "" for no warning
	}{
		{"raised", 4 << 20, []string{"store7", "store8"}, "set max_payload: 4194304 in link.conf and reload the server at 2 sites: store7, store8"},
		{"lowered", 512 << 10, []string{"store7"}, "set max_payload: 524288 in link.conf and reload the server at 1 site: store7"},
		{"unchanged", 1 << 20, []string{"store7"}, ""},
		{"no sites", 4 << 20, nil, ""},
	} {
		facts := matchingCluster()
		facts.sites = c.sites
		for i := range facts.Nodes {
			facts.Nodes[i].Running.MaxPayload = 1 << 20
			facts.Nodes[i].Trial.MaxPayload = c.maxPayload
		}

		plan, err := makePlan(*facts)
		got := strings.Join(plan.Warnings, "\n")
		if err != nil || !strings.Contains(got, c.want) || (c.want == "" && got != "") {
			t.Errorf("%s: the warnings are %q (%v), want %q", c.name, got, err, c.want)
		}
	}
}
