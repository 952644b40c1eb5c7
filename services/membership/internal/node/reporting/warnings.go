package reporting

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"unibus.internal/bus"
)

const (
	// MaxStreams is the number of streams that a node lists in its stats, or warns about one by one.
	MaxStreams = 20
	// MaxNotices is the maximum number of damaged replicas that a node reports to its peers.
	MaxNotices = 100
)

// Commands that warnings suggest.
const (
	AccountsHelpCommand = "unibusctl help account-streams"
	DeepCheckCommand    = "unibusctl cluster check --deep"
)

// RefillCommand returns the command that replaces a node's replica of a stream.
func RefillCommand(node, stream string) string {
	return bus.Command("unibusctl cluster refill %s --stream %s", node, stream)
}

// LimitWarnings returns the first MaxStreams warnings. It summarizes the rest in one more warning per code, so
// that a frequent condition can't hide another.
func LimitWarnings(all []bus.NodeFault) []bus.NodeFault {
	if len(all) <= MaxStreams {
		return all
	}

	omitted := map[bus.FaultCode]int{}
	for _, w := range all[MaxStreams:] {
		omitted[w.Code]++
	}

	limited := all[:MaxStreams]
	for _, code := range slices.Sorted(maps.Keys(omitted)) {
		limited = append(limited, bus.NodeFault{
			Code: code, What: fmt.Sprintf("it has %d more warnings about streams of accounts", omitted[code]), Next: DeepCheckCommand,
		})
	}
	return limited
}

// FinalCause returns the last part of an error's text, which leaves out the file paths before it.
func FinalCause(detail string) string {
	return strings.TrimSpace(detail[strings.LastIndex(detail, ": ")+1:])
}
