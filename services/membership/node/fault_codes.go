package node

import (
	"fmt"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/condition"
)

// codeOf returns the code of a fault, which may come from an older release.
func codeOf(f bus.NodeFault) bus.FaultCode { return condition.Of(f).Code }

// replicaFailure returns the warning that the local replica of a stream does not work.
func replicaFailure(stream, cause, next string) bus.NodeFault {
	return bus.NodeFault{Code: condition.ReplicaFails, Stream: stream, What: fmt.Sprintf(condition.ReplicaFailsFormat, stream, cause), Next: next}
}

func isReplicaFailure(f bus.NodeFault, stream string) bool {
	if f.Code == "" { // from a release up to level 10
		return strings.HasPrefix(f.What, fmt.Sprintf(condition.ReplicaFailsFormat, stream, ""))
	}
	return f.Code == condition.ReplicaFails && f.Stream == stream
}
