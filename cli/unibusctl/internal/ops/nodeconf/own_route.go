package nodeconf

import (
	"bytes"
	"fmt"
	"net"

	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/internal/natsd/stream"
)

// This file decides whether a node gets a route to itself. A server with an empty store takes its number of routes as
// the size of the cluster, and needs that many votes to lead it. With the extra route, two empty nodes therefore wait
// for the one that has the data. A new cluster starts without it, so that two of its three nodes can form it.

// ownRouteMark begins the comment above that route in SecretsConf.
const ownRouteMark = "# This node itself."

const formedText = `# This cluster has formed, so its nodes get a configuration in which they never
# form a new one without a node that has data. unibusctl writes this file.
# Commit it with the inventory: it has no secrets.
`

// FormedSuffix follows the inventory's name in the result of FormedPath.
const FormedSuffix = ".formed"

// FormedPath returns the file that records, beside an inventory, that its cluster has formed.
func FormedPath(inventoryPath string) string { return inventoryPath + FormedSuffix }

// RecordFormed notes beside an inventory that its cluster has formed, for the renders that can't ask any node.
func RecordFormed(inventoryPath string) error {
	path := FormedPath(inventoryPath)
	if localfile.Exists(path) {
		return nil
	}
	if err := localfile.Replace(path, []byte(formedText), 0o644); err != nil {
		return fmt.Errorf("cannot record in %s that the cluster has formed: %w", path, err)
	}
	return nil
}

// HasOwnRoute reports whether a node's rendered SecretsConf has a route to that node itself.
func HasOwnRoute(secretsConf []byte) bool { return bytes.Contains(secretsConf, []byte(ownRouteMark)) }

// NeedsOwnRoute reports whether a node must have a route to itself. level is the storage format level of the cluster's
// data, or 0 if that is unknown. installed holds the node's current NodeConf and SecretsConf, if it has any.
func NeedsOwnRoute(level stream.Level, inventoryPath string, installed map[string][]byte) bool {
	if MustShowLists(level, installed[NodeConf]) { // the files must suit rc.8, whose linter rejects the route
		return false
	}
	return level >= stream.Level13 || HasOwnRoute(installed[SecretsConf]) || localfile.Exists(FormedPath(inventoryPath))
}

// ownRouteAddress returns the address at which a server reaches its own route listener. That isn't the address that
// the other nodes use, which may belong to a router that the server would try forever.
func ownRouteAddress(listen string) string {
	host, port, _ := net.SplitHostPort(listen) // hostPort has joined them
	switch host {
	case "0.0.0.0":
		host = "127.0.0.1"
	case "::":
		host = "::1"
	}
	return net.JoinHostPort(host, port)
}
