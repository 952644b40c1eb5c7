package nodeconf

import "unibus.internal/cli/unibusctl/nodes"

// metricsFiles returns the files that let Prometheus scrape a node.
func metricsFiles(*nodes.Inventory, nodes.Node) []nodes.File { return nil }
