package node

import (
	"slices"

	"unibus.internal/internal/natsd/sys"
)

// stallDetector finds the replicas that the local server claims to be copying from their leaders, but that make no
// progress. The server calls a replica "catching up" for as long as it waits, even if the stream has no leader, or a
// leader that can't read the next message.
type stallDetector struct {
	lastSeqs map[string]uint64 // by stream, at the previous measurement
	// isAnyAdvancing, if set, reports whether any replica on the server is making progress. The server copies only a
	// few at a time, and the others wait.
	isAnyAdvancing func() bool
}

// markStalled returns a copy of faults in which sys.FaultCopying is replaced by sys.FaultBehind for each replica that
// hasn't received any messages since the previous call. It marks none while another replica is advancing, because the
// rest may just be waiting their turn.
func (d *stallDetector) markStalled(faults []sys.StoreFault, lastSeqOf func(stream string) uint64) []sys.StoreFault {
	faults = slices.Clone(faults)
	lastSeqs := map[string]uint64{}
	mayWaitItsTurn := d.isAnyAdvancing != nil && d.isAnyAdvancing()

	for i, f := range faults {
		if f.Kind != sys.FaultCopying {
			continue
		}

		lastSeqs[f.Stream] = lastSeqOf(f.Stream)
		previousSeq, wasCopying := d.lastSeqs[f.Stream]
		if wasCopying && lastSeqs[f.Stream] <= previousSeq && !mayWaitItsTurn {
			faults[i].Kind = sys.FaultBehind
			faults[i].Detail = "it waits for messages that do not come"
		}
	}

	d.lastSeqs = lastSeqs
	return faults
}
