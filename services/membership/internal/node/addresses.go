package node

import "strings"

// Addresses returns the addresses at which clients can reach each known node, formatted as the value of
// protocol.NodesHeader.
func (n *Node) Addresses() string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.addresses
}

// formatAddresses formats the nodes' API and NATS addresses for protocol.NodesHeader.
func formatAddresses(nodes []peer) string {
	var entries []string
	for _, p := range nodes {
		if p.API != "" { // otherwise no address is known
			entries = append(entries, p.Node+" https://"+p.API+" tls://"+p.NATS)
		}
	}
	return strings.Join(entries, ", ")
}
