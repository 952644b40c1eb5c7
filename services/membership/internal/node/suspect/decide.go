package suspect

import (
	"fmt"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/health/condition"
	"unibus.internal/services/membership/internal/guard/storecheck"
)

const (
	// verdictTimeout is how long a restart is delayed for suspects that can't be replaced yet, so that one restart
	// covers them all.
	verdictTimeout = time.Minute
	// requestTimeout is the corresponding delay after an operator's request. A stream may just be changing its leader.
	requestTimeout = 10 * time.Second
	// maxReadinessWait limits how long a resync blocks the readiness check while both peers are serving, whatever
	// applications do to their streams.
	maxReadinessWait = 5 * time.Minute
	// peerReportDelay is how long it can take to hear from the peers after the local server has started.
	peerReportDelay = 5 * time.Second
	// peerTimeout is how long a replica with missing messages blocks the readiness check while a peer is down. That
	// peer may have to be replaced.
	peerTimeout = 30 * time.Second
	// MaxRestartsPerDay limits the restarts that resync replicas. Each restart is an outage, which can leave another
	// replica with missing messages.
	MaxRestartsPerDay = 3

	statusCommand    = "unibusctl cluster status"
	waitCommand      = "unibusctl cluster wait" // by this command, unibusctl recognises a repair that needs no operator
	deepCheckCommand = "unibusctl cluster check --deep"
)

// Facts holds the inputs of [Decide].
type Facts struct {
	Node           string
	IsEmptyStart   bool            // the node started with an empty store, and hasn't finished verifying its replicas
	IsListComplete bool            // all suspects have been identified
	Verdicts       map[Verdict]int // number of suspects with each verdict, except Complete
	WaitedFor      time.Duration   // how long both peers have been serving, within this resync and this server run
	ComparedFor    time.Duration   // the part of WaitedFor since IsListComplete became true

	PeersServing     bool          // both peers are in service
	PeersDownFor     time.Duration // how long PeersServing has been false
	PeerStartedEmpty bool          // a peer has suspects from an empty start, or started empty during this node's resync

	IsRequested         bool // an operator has asked for the resync, and will restart the server
	RequestAge          time.Duration
	HasRestarted        bool // the server has already restarted once for this empty start
	RestartsInLastDay   int
	CanRestart          bool
	HasOnlyCopyInMemory bool // a restart would lose a memory stream with one replica
	HasSpace            bool // the disk has room for a second copy of the replicas
}

// Status describes the state of a node's suspect replicas. It mentions no stream names, because /healthz is public.
type Status struct {
	What           string `json:"what"`
	Next           string `json:"next"`            // the command that an operator should run
	BlocksRestarts bool   `json:"waits,omitempty"` // no other node should restart yet

	IsWarning bool `json:"-"` // false while no stream is known to be affected, as in a new cluster
}

// FinishingStatus returns the status of a node whose resync has finished, but whose published stats still warn about
// it.
func FinishingStatus() *Status {
	return &Status{What: "its replicas are whole; it updates its report", Next: waitCommand, BlocksRestarts: true}
}

// Decision is what a node does next.
type Decision struct {
	Status        *Status // nil if no replica is a suspect
	ShouldReplace bool    // the next start of the server replaces the replicas with the verdict Replace
	ShouldRestart bool    // the node asks its peers for permission to restart its server
}

// RefillCommand returns the command that makes a node resync its suspect replicas and clears its warnings about
// consumers.
func RefillCommand(node string) string { return refillCommand(node, storecheck.SuspectStreams) }

func refillCommand(node, streams string) string {
	return bus.Command("unibusctl cluster refill %s --stream %s", node, streams)
}

// Decide chooses what a node does about its suspects, which are local replicas that may be missing messages. It does no
// I/O. The first of these rules that applies wins:
//
//   - Wait until all suspects are known and both peers are in service, and for a while until each suspect has a
//     verdict.
//   - If an operator has asked for the replacement, and a suspect can be replaced, prepare that. The operator restarts
//     the server.
//   - If an automatic restart is needed but unsafe, leave the suspects to an operator.
//   - If a suspect can be replaced, restart the server, which replaces it with a copy from the peers.
//   - Otherwise, only report the suspects.
//
// The result includes a status for operators. In its texts, "it" is this node and "them" are the suspects.
func Decide(f Facts) Decision {
	// Verdicts counts the suspects with each verdict.
	isReplaceable := f.Verdicts[Replace] > 0

	// Give the suspects that can't be replaced yet some time, so that a single restart can replace them all. The time
	// runs from when the comparison began, and a recent request from an operator can extend it.
	mayWaitLonger := f.ComparedFor < verdictTimeout || (f.IsRequested && f.RequestAge < requestTimeout)

	awaitsVerdicts := f.Verdicts[Undecided]+f.Verdicts[NoSafeSource] > 0 && mayWaitLonger

	switch {
	case !f.IsListComplete: // the server is still creating its streams, so more suspects may appear
		return Decision{Status: f.waitingStatus("its server makes the streams and consumers")}
	case f.suspectCount() == 0:
		return Decision{}
	case !f.PeersServing && f.PeersDownFor < peerReportDelay: // the peers' reports may just not have arrived yet
		return Decision{Status: f.blockingStatus("it asks the other nodes", waitCommand)}
	case !f.PeersServing: // a peer is down
		status := f.newStatus(condition.AwaitsPeersSuffix, statusCommand)
		status.BlocksRestarts = f.IsEmptyStart || f.PeersDownFor < peerTimeout
		return Decision{Status: status}
	case awaitsVerdicts:
		return Decision{Status: f.waitingStatus("it compares them")}

	case isReplaceable && f.IsRequested: // an operator has asked for this, and restarts the server
		return Decision{Status: f.blockingStatus("the next start of its server copies them again", f.resyncCommand()), ShouldReplace: true}

	// Two nodes have started with an empty store. No application can cause this, so leave it to an operator. Restarting
	// the third node would leave only incomplete replicas to lead.
	case f.IsEmptyStart && f.PeerStartedEmpty && f.Verdicts[Replace]+f.Verdicts[NoSafeSource] > 0:
		return Decision{Status: f.blockingStatus("another node began empty too", f.resyncCommand())}

	case isReplaceable && f.restartBlocker() != "": // for example, the server has restarted too often today
		return Decision{Status: f.newStatus(f.restartBlocker(), f.resyncCommand())}
	case isReplaceable:
		return Decision{Status: f.waitingStatus("its server restarts to copy them again"), ShouldReplace: true, ShouldRestart: true}
	}
	return Decision{Status: f.statusWithoutReplacement()}
}

// statusWithoutReplacement returns the status of a node that has suspects, none of which can be replaced now.
func (f Facts) statusWithoutReplacement() *Status {
	switch {
	case f.Verdicts[Copying] > 0:
		return f.waitingStatus("it copies them")
	case f.Verdicts[Undecided] > 0:
		status := f.waitingStatus("their replicas cannot be compared yet")
		status.Next = deepCheckCommand
		return status
	case f.Verdicts[NoSafeSource] > 0 && f.IsEmptyStart:
		return f.newStatus("the replicas of the other nodes may lack some too", deepCheckCommand)
	case f.Verdicts[NoSafeSource] > 0:
		return f.newStatus("the replicas of the other nodes may lack some too", f.resyncCommand())
	case f.Verdicts[WouldRewindConsumer] > 0:
		return f.newStatus("a new copy would make a consumer with one replica repeat its messages", f.resyncCommand())
	}

	// Only Irreplaceable suspects remain.
	const why = "they are in memory or don't have exactly three replicas, so this lasts until their older messages are consumed"
	return f.newStatus(why, deepCheckCommand)
}

// newStatus returns a status that reads like "2 of its replicas may lack messages; it compares them". It doesn't keep
// other nodes from restarting.
func (f Facts) newStatus(reason, nextCommand string) *Status {
	return &Status{What: f.describeCause() + "; " + reason, Next: nextCommand, IsWarning: f.suspectCount() > 0}
}

// blockingStatus returns a status which also says that no other node should restart yet.
func (f Facts) blockingStatus(reason, nextCommand string) *Status {
	status := f.newStatus(reason, nextCommand)
	status.BlocksRestarts = true
	return status
}

// waitingStatus returns a status that tells the operator to wait. It blocks restarts only up to maxReadinessWait.
func (f Facts) waitingStatus(reason string) *Status {
	status := f.newStatus(reason, waitCommand)
	status.BlocksRestarts = f.WaitedFor < maxReadinessWait
	return status
}

// resyncCommand returns the command with which an operator has the node's suspects replaced.
func (f Facts) resyncCommand() string {
	if f.IsEmptyStart {
		return refillCommand(f.Node, storecheck.InterestStreams)
	}
	return RefillCommand(f.Node)
}

func (f Facts) suspectCount() (sum int) {
	for _, count := range f.Verdicts {
		sum += count
	}
	return sum
}

// describeCause returns the first half of a Status message, which says why the node has, or may have, suspects
// (replicas that may be missing messages). In the text, "it" is the node, and a "short" replica is one with missing
// messages.
//
// A node that has no suspects gets a status only while it is still listing them. It lists them after two events: a
// start with an empty store, and a restart at which it moved incomplete replicas aside to copy them again.
func (f Facts) describeCause() string {
	switch {
	case f.IsEmptyStart && f.suspectCount() == 0:
		return "it began with an empty store"
	case f.IsEmptyStart:
		return fmt.Sprintf("it began with an empty store, and %d of its interest streams may lack messages", f.suspectCount())
	case f.suspectCount() == 0: // not an empty start, so it is the second event
		return "it has set short replicas aside"
	}
	return fmt.Sprintf("%d of its replicas may lack messages", f.suspectCount())
}

// restartBlocker returns the reason why the server must not restart automatically to resync its replicas, or "" if it
// may.
func (f Facts) restartBlocker() string {
	switch {
	case f.HasRestarted: // it restarts only once for each start with an empty store
		return "its server has already restarted for that"
	case f.RestartsInLastDay >= MaxRestartsPerDay:
		return fmt.Sprintf("its server has already restarted for that %d times in a day", f.RestartsInLastDay)
	case f.HasOnlyCopyInMemory:
		return "a restart would lose a memory stream with one replica"
	case !f.HasSpace:
		return "its disk has no space for a second copy"
	case !f.CanRestart:
		return "it cannot repair its store by itself"
	}
	return ""
}
