package nodes

import (
	"fmt"

	"unibus.internal/internal/natsd/stream"
)

// ExtraNodesNote returns a note for operators of a cluster with more than three nodes, or "".
func ExtraNodesNote(count int) string {
	if count <= stream.Replicas {
		return ""
	}
	return fmt.Sprintf("Note: this cluster has %d nodes, and more than three add neither safety nor space. Everything has three replicas, so two dead nodes can still stop the bus.", count)
}
