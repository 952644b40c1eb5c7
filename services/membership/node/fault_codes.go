package node

import (
	"strings"

	"unibus.internal/bus"
)

// The codes of the faults on which other nodes act.
const (
	codeRestartForDamage       bus.FaultCode = "restart_for_damage"
	codeRestartAfterWait       bus.FaultCode = "restart_after_wait"
	codeRestartAfterEmptyStart bus.FaultCode = "restart_after_empty_start"
	codeRestartToRecover       bus.FaultCode = "restart_to_recover"
	codeLacksStreams           bus.FaultCode = "lacks_streams"
	codeReplicaFails           bus.FaultCode = "replica_fails"
)

// codeOf returns the code of a fault. Releases up to level 10 send and read only the text.
func codeOf(f bus.NodeFault) bus.FaultCode {
	switch {
	case f.Code != "":
		return f.Code
	case strings.HasPrefix(f.What, lacksStreamsText):
		return codeLacksStreams
	}
	return restartCode(f.What)
}

// restartCode returns the code of the request for a restart with this text, or "".
func restartCode(text string) bus.FaultCode {
	switch text {
	case restartForDamageText:
		return codeRestartForDamage
	case restartAfterWaitText:
		return codeRestartAfterWait
	case restartAfterEmptyStartText, restartForDoubtsText:
		return codeRestartAfterEmptyStart
	case restartToRecoverText:
		return codeRestartToRecover
	}
	return ""
}

// replicaFailure returns the warning that the local replica of a stream does not work.
func replicaFailure(stream, cause, next string) bus.NodeFault {
	return bus.NodeFault{Code: codeReplicaFails, Stream: stream, What: "its replica of " + stream + " does not work: " + cause, Next: next}
}

func isReplicaFailure(f bus.NodeFault, stream string) bool {
	if f.Code == "" { // from a release up to level 10
		return strings.HasPrefix(f.What, "its replica of "+stream+" does not work: ")
	}
	return f.Code == codeReplicaFails && f.Stream == stream
}
