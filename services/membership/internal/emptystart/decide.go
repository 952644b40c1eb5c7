package emptystart

import (
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/services/membership/internal/storecheck"
)

const (
	// verdictTimeout is how long the one restart waits for streams that cannot be replaced yet.
	verdictTimeout = time.Minute
	// maxWait is how long the gate waits while the other nodes serve, whatever programs do to their streams.
	maxWait = 5 * time.Minute

	statusCommand    = "unibusctl cluster status"
	deepCheckCommand = "unibusctl cluster check --deep"
)

// Facts is what a node knows when it decides.
type Facts struct {
	Node     string
	IsListed bool
	Verdicts map[Verdict]int // the number of suspects that have each, apart from Whole
	Waited   time.Duration   // for how long both other nodes have served, during this run of the server
	Compared time.Duration   // the part of that time for which the suspects have been listed

	PeersServe   bool
	HasEmptyPeer bool // another node has doubts of its own, or has begun empty since this one did
	HasOlderPeer bool // another node does not say whether it has

	IsRequested         bool // an operator wants the replacement, and restarts the server
	HasRestarted        bool
	CanRestart          bool
	HasOnlyCopyInMemory bool
	HasSpace            bool // for a second copy of the replicas
}

// Status is what a node says about its empty start. It names no stream, because /healthz is public.
type Status struct {
	What  string `json:"what"`
	Next  string `json:"next"`
	Waits bool   `json:"waits,omitempty"` // no other node should restart yet

	IsWarning bool `json:"-"` // false while no stream is known to be concerned, as in a new cluster
}

// Decision is what a node does next.
type Decision struct {
	Status   *Status // nil if the empty start is over
	Replaces bool    // the next start of the server replaces the replicas with the verdict Replace
	Restarts bool    // the node asks for the permit to restart its server
}

// Decide returns what a node does. It does no I/O.
func Decide(f Facts) Decision {
	suspects := 0
	for _, count := range f.Verdicts {
		suspects += count
	}
	status := func(why, next string, waits bool) *Status {
		what := fmt.Sprintf("it began with an empty store, and %d of its interest streams may lack messages; %s", suspects, why)
		if suspects == 0 {
			what = "it began with an empty store; " + why
		}
		return &Status{What: what, Next: next, Waits: waits, IsWarning: suspects > 0}
	}
	wait := func(why string) *Status { return status(why, statusCommand, f.Waited < maxWait) }
	refill := bus.Command("unibusctl cluster refill %s --stream %s", f.Node, storecheck.InterestStreams)
	isReplaceable := f.Verdicts[Replace] > 0
	mayGetVerdicts := f.Verdicts[Undecided]+f.Verdicts[Disputed] > 0 && f.Compared < verdictTimeout
	switch {
	case !f.IsListed:
		return Decision{Status: wait("its server makes the streams and consumers")}
	case suspects == 0:
		return Decision{}
	case !f.PeersServe:
		return Decision{Status: wait("it waits until both other nodes serve")}
	case mayGetVerdicts:
		return Decision{Status: wait("it compares them")}
	case isReplaceable && f.IsRequested:
		return Decision{Status: status("the next start of its server copies them again", refill, true), Replaces: true}
	case f.HasEmptyPeer && f.Verdicts[Replace]+f.Verdicts[Disputed] > 0:
		// No program can cause this, and a restart of the third node would leave only short replicas to lead.
		return Decision{Status: status("another node began empty too", refill, true)}
	case isReplaceable && f.obstacle() != "":
		return Decision{Status: status(f.obstacle(), refill, false)}
	case isReplaceable:
		return Decision{Status: wait("its server restarts to copy them again"), Replaces: true, Restarts: true}
	case f.Verdicts[Copying] > 0:
		return Decision{Status: wait("it copies them")}
	case f.Verdicts[Undecided] > 0:
		return Decision{Status: status("their replicas cannot be compared yet", deepCheckCommand, f.Waited < maxWait)}
	case f.Verdicts[Disputed] > 0:
		return Decision{Status: status("the replicas of the other nodes may lack some too", deepCheckCommand, false)}
	}
	const why = "they are in memory or have two replicas, so this lasts until their older messages are consumed"
	return Decision{Status: status(why, deepCheckCommand, false)}
}

// obstacle returns why the server must not restart by itself, or "".
func (f Facts) obstacle() string {
	switch {
	case f.HasRestarted:
		return "its server has already restarted for that"
	case f.HasOlderPeer:
		return "another node runs an earlier release"
	case f.HasOnlyCopyInMemory:
		return "a restart would lose a memory stream with one replica"
	case !f.HasSpace:
		return "its disk has no space for a second copy"
	case !f.CanRestart:
		return "it cannot repair its store by itself"
	}
	return ""
}
