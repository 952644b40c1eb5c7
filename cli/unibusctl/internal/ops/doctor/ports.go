package doctor

import (
	"context"
	"slices"
	"strings"

	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// checkPorts checks that no firewall blocks each node's ports, by trying them from this host, and over ssh from the
// other nodes.
func (c *checker) checkPorts(ctx context.Context) {
	if !c.ChecksPorts || c.Inventory == nil {
		return
	}
	hosts, err := remote.Hosts(c.Inventory, c.Access)
	if err != nil { // the nodes have no ssh addresses, as when they share one host
		return
	}

	closed, err := remote.PortCheck{Ports: remote.NeededPorts(c.Inventory), Hosts: hosts}.FindClosed(ctx)
	if err != nil {
		c.addSkipped("some ports between the nodes: they need your ssh login to each node")
	}
	if nodes.IsDoneOrExpired(ctx) { // an attempt that was cut short proves nothing
		return
	}

	for _, h := range hosts {
		worst := diag.OK
		var problems, fixes []string
		for _, link := range closed {
			if link.To == h.Name {
				worst = worst.Worse(link.Severity)
				problems = append(problems, link.String())
				fixes = append(fixes, link.Fix())
			}
		}

		slices.Sort(fixes)
		switch {
		case len(problems) > 0:
			c.addCheck(worst, h.Name, "ports", "if the node runs: "+strings.Join(slices.Compact(fixes), "; "), "%s", strings.Join(problems, "; "))
		case err == nil: // report success only if all ports could be tried
			c.addCheck(diag.OK, h.Name, "ports", "", "open to your machine and the other nodes")
		}
	}
}
