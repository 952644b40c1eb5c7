package watchcmd

import (
	"strings"
	"testing"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdtest"
)

// status names the command that continues an upgrade. It does so on stderr, because scripts read stdout.
func TestStatusRemindsOfAnUnfinishedUpgrade(t *testing.T) {
	for name, c := range map[string]struct {
		report *bus.Cluster
		want   string
	}{
		"unfinished": {&bus.Cluster{Level: 12, NewestLevel: 13}, "unibusctl cluster rollout finish"},
		"under way":  {&bus.Cluster{Level: 12, NewestLevel: 13, Older: []string{"membership-n2"}}, "unibusctl cluster apply --programs"},
		"finished":   {&bus.Cluster{Level: 13, NewestLevel: 13}, ""},
		"no report":  {nil, ""},
	} {
		a, stdout, stderr := cmdtest.NewApp()
		printClusterNotes(a, nil, c.report)
		got := strings.Join(strings.Fields(stderr.String()), " ")
		if !strings.HasSuffix(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("%s: stderr has %q, want a note that ends with %q", name, got, c.want)
		}
		if stdout.Len() > 0 {
			t.Errorf("%s: stdout has %q", name, stdout)
		}
	}
}
