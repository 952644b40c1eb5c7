package nodes

import (
	"fmt"

	"unibus.internal/bus/stream"
)

// Surplus returns what the operator of a cluster with this many nodes should know, or "" for three.
func Surplus(count int) string {
	if count <= stream.Replicas {
		return ""
	}
	return fmt.Sprintf("Note: this cluster has %d nodes, and more than three add neither safety nor space. Everything has three replicas, so two dead nodes can still stop the bus.", count)
}
