package node

import (
	"slices"

	"unibus.internal/bus/sys"
)

// stallDetector follows the replicas that the local server copies from their leaders. The server calls a replica "catching up" for as
// long as it waits, also if its stream has no leader, or a leader that cannot read the next message.
type stallDetector struct {
	lastSeqs map[string]uint64 // by stream, at the previous measurement
	// isAnyAdvancing, if set, tells whether any replica on the server advances. It copies only some at once, and the others wait.
	isAnyAdvancing func() bool
}

// markStalled returns a copy of faults in which sys.FaultCopying has become sys.FaultBehind for each replica that has not advanced
// since the previous call.
func (p *stallDetector) markStalled(faults []sys.StoreFault, lastSeqOf func(stream string) uint64) []sys.StoreFault {
	faults = slices.Clone(faults)
	lastSeqs := map[string]uint64{}
	mayWaitItsTurn := p.isAnyAdvancing != nil && p.isAnyAdvancing()
	for i, f := range faults {
		if f.Kind != sys.FaultCopying {
			continue
		}
		lastSeqs[f.Stream] = lastSeqOf(f.Stream)
		before, wasCopying := p.lastSeqs[f.Stream]
		if wasCopying && lastSeqs[f.Stream] <= before && !mayWaitItsTurn {
			faults[i].Kind = sys.FaultBehind
			faults[i].Detail = "it waits for messages that do not come"
		}
	}
	p.lastSeqs = lastSeqs
	return faults
}
