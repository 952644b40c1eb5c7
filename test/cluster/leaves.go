package cluster

import (
	"fmt"
	"strings"
)

// LeafPort returns node i's leaf node port in the port block that starts at base. These ports count down from the end
// of the block, which leaves room for five nodes.
func LeafPort(i, base int) int { return base + blockSize - i }

// LeafAddress returns the host:port at which node i listens if an account has leaves=on.
func (l *Layout) LeafAddress(i int) string { return l.hostPort(i, LeafPort(i, l.Ports[0].NATS)) }

// leafField returns the leaf port setting for node i's inventory row. It is empty unless an account mentions leaf
// nodes, because earlier releases don't know the setting.
func (l *Layout) leafField(i int) string {
	if !strings.Contains(strings.Join(l.Accounts, " "), "leaves=") {
		return ""
	}
	return fmt.Sprintf(" leaf=%d", LeafPort(i, l.Ports[0].NATS))
}
