package cluster

import (
	"fmt"
	"strings"
)

// LeafPort returns the port for leaf nodes of node i in a block of ports. It counts from the block's end, and so suits five nodes.
func LeafPort(i, base int) int { return base + blockSize - i }

// LeafAddress returns the host:port at which node i listens if an account has leaves=on.
func (l *Layout) LeafAddress(i int) string { return l.hostPort(i, LeafPort(i, l.Ports[0].NATS)) }

// leafField returns the end of node i's row. It is empty unless it is needed, because earlier releases do not know the key.
func (l *Layout) leafField(i int) string {
	if !strings.Contains(strings.Join(l.Accounts, " "), "leaves=") {
		return ""
	}
	return fmt.Sprintf(" leaf=%d", LeafPort(i, l.Ports[0].NATS))
}
