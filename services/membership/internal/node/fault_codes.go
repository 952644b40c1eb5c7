package node

import (
	"fmt"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
)

// replicaFailure returns the warning that the local replica of a stream does not work.
func replicaFailure(stream, cause, next string) bus.NodeFault {
	return bus.NodeFault{
		Code: condition.ReplicaFails, Stream: stream, What: fmt.Sprintf("its replica of %s does not work: %s", stream, cause),
		Next: next,
	}
}

// maxReplicaErrorLength limits a server's error in a report, because it can quote an application's header.
const maxReplicaErrorLength = 400

// replicaError returns the error from nats-server's health check of a stream, without the introduction that names the
// stream. It may contain paths and an application's data, so it must not appear in the public /healthz.
func replicaError(detail string) string {
	if _, cause, found := strings.Cut(detail, " is not current: "); found {
		detail = cause
	}
	return bus.Truncate(detail, maxReplicaErrorLength)
}

// isReplicaFailure reports whether f is the warning that a node's replica of stream doesn't work.
func isReplicaFailure(f bus.NodeFault, stream string) bool {
	return f.Code == condition.ReplicaFails && f.Stream == stream
}
