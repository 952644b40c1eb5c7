package suspect

import (
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/services/membership/internal/storecheck"
)

const (
	// verdictTimeout is how long the one restart waits for streams that cannot be replaced yet.
	verdictTimeout = time.Minute
	// requestTimeout is the same after an operator's request. A stream may just be changing its leader.
	requestTimeout = 10 * time.Second
	// maxWait is how long the gate waits while the other nodes serve, whatever programs do to their streams.
	maxWait = 5 * time.Minute
	// reportTime is how long a node that has just started its server may not have heard the others.
	reportTime = 5 * time.Second
	// peerTimeout is how long the gate waits for a short replica while another node is away. That node may have to be replaced.
	peerTimeout = 30 * time.Second
	// MaxRestartsPerDay limits the repairs of short replicas. A restart is an absence, and so can leave another replica short.
	MaxRestartsPerDay = 3

	statusCommand    = "unibusctl cluster status"
	waitCommand      = "unibusctl cluster wait" // frozen text
	deepCheckCommand = "unibusctl cluster check --deep"
)

// Facts is what a node knows when it decides.
type Facts struct {
	Node         string
	IsEmptyStart bool
	IsListed     bool
	Verdicts     map[Verdict]int // the number of suspects that have each, apart from Whole
	Waited       time.Duration   // for how long both other nodes have served, during this repair and this run of the server
	Compared     time.Duration   // the part of that time for which the suspects have been listed

	PeersServe   bool
	PeersAway    time.Duration // for how long they have not
	HasEmptyPeer bool          // another node has doubts from an empty start, or has begun empty during that of this one
	HasOlderPeer bool          // another node does not say whether it has

	IsRequested         bool // an operator wants the replacement, and restarts the server
	RequestAge          time.Duration
	HasRestarted        bool // for this empty start
	RestartsInLastDay   int
	CanRestart          bool
	HasOnlyCopyInMemory bool
	HasSpace            bool // for a second copy of the replicas
}

// Status is what a node says about its replicas in doubt. It names no stream, because /healthz is public.
type Status struct {
	What  string `json:"what"`
	Next  string `json:"next"`
	Waits bool   `json:"waits,omitempty"` // no other node should restart yet

	IsWarning bool `json:"-"` // false while no stream is known to be concerned, as in a new cluster
}

// Finishing returns the status of a node whose repair has ended, while its published stats still warn of it.
func Finishing() *Status {
	return &Status{What: "its replicas are whole; it updates its report", Next: waitCommand, Waits: true}
}

// Decision is what a node does next.
type Decision struct {
	Status   *Status // nil if no replica is in doubt
	Replaces bool    // the next start of the server replaces the replicas with the verdict Replace
	Restarts bool    // the node asks for the permit to restart its server
}

// RefillCommand returns the command that makes a node replace its replicas in doubt, and ends its warnings about consumers.
func RefillCommand(node string) string { return refillCommand(node, storecheck.StreamsInDoubt) }

func refillCommand(node, streams string) string {
	return bus.Command("unibusctl cluster refill %s --stream %s", node, streams)
}

// Decide returns what a node does. It does no I/O.
func Decide(f Facts) Decision {
	status := func(why, next string, waits bool) *Status {
		return &Status{What: f.cause() + "; " + why, Next: next, Waits: waits, IsWarning: f.suspects() > 0}
	}
	wait := func(why string) *Status { return status(why, waitCommand, f.Waited < maxWait) }
	refill := RefillCommand(f.Node)
	if f.IsEmptyStart {
		refill = refillCommand(f.Node, storecheck.InterestStreams)
	}
	isReplaceable := f.Verdicts[Replace] > 0
	isEarly := f.Compared < verdictTimeout || (f.IsRequested && f.RequestAge < requestTimeout)
	mayGetVerdicts := f.Verdicts[Undecided]+f.Verdicts[Disputed] > 0 && isEarly
	switch {
	case !f.IsListed:
		return Decision{Status: wait("its server makes the streams and consumers")}
	case f.suspects() == 0:
		return Decision{}
	case !f.PeersServe && f.PeersAway < reportTime:
		return Decision{Status: status("it asks the other nodes", waitCommand, true)}
	case !f.PeersServe:
		return Decision{Status: status("it waits until both other nodes serve", statusCommand, f.IsEmptyStart || f.PeersAway < peerTimeout)}
	case mayGetVerdicts:
		return Decision{Status: wait("it compares them")}
	case isReplaceable && f.IsRequested:
		return Decision{Status: status("the next start of its server copies them again", refill, true), Replaces: true}
	case f.IsEmptyStart && f.HasEmptyPeer && f.Verdicts[Replace]+f.Verdicts[Disputed] > 0:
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
	case f.Verdicts[Disputed] > 0 && f.IsEmptyStart:
		return Decision{Status: status("the replicas of the other nodes may lack some too", deepCheckCommand, false)}
	case f.Verdicts[Disputed] > 0:
		return Decision{Status: status("the replicas of the other nodes may lack some too", refill, false)}
	case f.Verdicts[Rewinds] > 0:
		return Decision{Status: status("a new copy would make a consumer with one replica repeat its messages", refill, false)}
	}
	const why = "they are in memory or have two replicas, so this lasts until their older messages are consumed"
	return Decision{Status: status(why, deepCheckCommand, false)}
}

func (f Facts) suspects() (sum int) {
	for _, count := range f.Verdicts {
		sum += count
	}
	return sum
}

func (f Facts) cause() string {
	switch {
	case f.IsEmptyStart && f.suspects() == 0:
		return "it began with an empty store"
	case f.IsEmptyStart:
		return fmt.Sprintf("it began with an empty store, and %d of its interest streams may lack messages", f.suspects())
	case f.suspects() == 0:
		return "it has set short replicas aside"
	}
	return fmt.Sprintf("%d of its replicas may lack messages", f.suspects())
}

// obstacle returns why the server must not restart by itself, or "".
func (f Facts) obstacle() string {
	switch {
	case f.HasRestarted:
		return "its server has already restarted for that"
	case f.RestartsInLastDay >= MaxRestartsPerDay:
		return fmt.Sprintf("its server has already restarted for that %d times in a day", f.RestartsInLastDay)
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
