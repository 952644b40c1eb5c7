package survivor

import (
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/deploy"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/wording"
)

// This file decides whether the replacement may go ahead, and what the operator must know first. It does no I/O.

// minFreeBytes is the space that the survivor must have left for its store, and beside its copy. nats-server turns
// JetStream off when a write fails.
const minFreeBytes = 256 << 20

// facts describes the three nodes before a run changes them.
type facts struct {
	survivor survivorFacts
	newNodes []newNode

	memoryStreams []string // the application streams that this run empties, by stopping the survivor
	divergence    deploy.Divergence
}

// survivorFacts describes the node that has the data.
type survivorFacts struct {
	*remote.Host
	remote.StoreState
	remote.SurvivorState
}

// newNode is the host that replaces a lost node.
type newNode struct {
	*remote.Host
	remote.StoreState
}

// hasStarted reports whether the node's server has run, or may be about to.
func (n newNode) hasStarted() bool { return n.HasStore || n.IsStarted }

// unstarted returns the new nodes that have yet to start.
func (f facts) unstarted() []newNode {
	return slices.DeleteFunc(slices.Clone(f.newNodes), newNode.hasStarted)
}

// restartsSurvivor reports whether the run stops the survivor. Once a new node has started, that would be too late.
func (f facts) restartsSurvivor() bool { return len(f.unstarted()) == len(f.newNodes) }

// isResumed reports whether an earlier run was interrupted.
func (f facts) isResumed() bool { return f.survivor.Record != nil }

// checkStores returns an error unless the survivor has data, and each new node is empty or was started by an
// interrupted run.
func (f facts) checkStores() error {
	for _, n := range f.newNodes {
		switch {
		case !n.hasStarted():
		case f.isResumed() && (n.HasOwnRoute || n.HasStreams):
		case n.HasStreams:
			return bus.E(bus.Conflict, "cannot replace node %s, because host %s has streams in %s, which this command does not delete", n.Name, n.SSH, n.State).
				WithHint("if that is the node's data, start the node and replace only the other one. Otherwise: unibusctl help replace-a-node")
		case n.HasStore: // it would join the survivor before that has been saved, or has stored the wrong size of the cluster
			return bus.E(bus.Conflict, "node %s was started without data, and must not join %s before that node's data has been saved",
				n.Name, f.survivor.Name).
				WithHint("on %s, immediately run: systemctl stop unibus.target && mv -T %s %s; then repeat the command",
					n.Name, path.Join(n.State, "jetstream"), path.Join(n.State, "jetstream.old"))
		default: // it may be waiting for its disk
			return bus.E(bus.Conflict, "node %s must be stopped before it is replaced", n.Name).
				WithHint("on %s: systemctl stop unibus.target; then repeat the command", n.Name)
		}
	}

	switch s := f.survivor; {
	case !s.HasStreams:
		return bus.E(bus.Conflict, "node %s has no streams, so there is nothing to copy to the new nodes", s.Name).
			WithHint("mount its disk if that is missing. To start again from a copy or a backup: unibusctl help replace-a-node")
	case s.HasCopy() && !f.isResumed():
		return bus.E(bus.Conflict, "node %s already has %s, which this command does not overwrite", s.Name, remote.StoreCopy).
			WithHint("on %s, move that directory elsewhere, or delete it if you no longer need it; then repeat the command", s.Name)
	}
	return nil
}

// checkSpace returns an error if the named node has too little free space for its store, or, if needsCopy is set, for a
// copy of that store.
func checkSpace(node string, store, storeCopy remote.Disk, needsCopy bool) error {
	if store.FreeBytes < minFreeBytes {
		return bus.E(bus.Conflict, "node %s has only %s free in %s, and needs %s. With a full disk, the new nodes would outvote it",
			node, wording.FormatSize(store.FreeBytes), remote.State, wording.FormatSize(minFreeBytes)).
			WithHint("enlarge that disk, or remove files that don't belong to unibus; then repeat the command")
	}

	// The margin also keeps the store's space free, if both are on the same disk.
	if needed := store.UsedBytes + minFreeBytes; needsCopy && storeCopy.UsableBytes() < needed {
		dir := path.Dir(remote.StoreCopy)
		return bus.E(bus.Conflict, "node %s has only %s free in %s, and needs %s for a copy of its data",
			node, wording.FormatSize(storeCopy.UsableBytes()), dir, wording.FormatSize(needed)).
			WithHint("free some space there, or mount a larger disk at %s; then repeat the command", dir)
	}
	return nil
}

// checkCopy returns an error if the copy that an earlier run made is older than store, the survivor's current data.
// That run may be long past, and starting again from its copy would then lose everything since.
func (s survivorFacts) checkCopy(store serverStore) error {
	if !s.HasCopy() || !store.hadQuorumAfter(s.CopiedAt) {
		return nil
	}
	return bus.E(bus.Conflict, "node %s has newer data than its copy in %s, which was made at %s",
		s.Name, remote.StoreCopy, s.CopiedAt.UTC().Format(time.RFC3339)).
		WithHint("if you are starting again from that copy, put it back first: unibusctl help replace-a-node. " +
			"Otherwise, move the copy elsewhere, and repeat the command to make a new one")
}

// checkKeys returns an error if the new nodes would get other keys or CAs than the survivor has. The nodes might then
// be unable to connect, and without a quorum nothing could correct that.
func (f facts) checkKeys() error {
	for _, c := range f.divergence.Changes {
		if kind := c.Item.Kind(); kind == applied.Key || kind == applied.CA {
			return bus.E(bus.Conflict, "the new nodes need the keys that %s has, but your files have this change: %s", f.survivor.Name, c.Text).
				WithHint("use the keys that are currently installed on %s, and make the change after the replacement", f.survivor.Name)
		}
	}
	return nil
}

// checkConsent returns an error if the run would do something that needs a flag which o lacks.
func (f facts) checkConsent(o Options) error {
	if programs := f.divergence.Programs; len(programs) > 0 && !o.AllowsOtherPrograms {
		return bus.E(bus.Conflict, "the new nodes would get other binaries than %s has: %s", f.survivor.Name, strings.Join(programs, ", ")).
			WithHint("use the release that %s runs, or name its binaries with --bin DIR. To install different ones on the new nodes, add --programs",
				f.survivor.Name)
	}
	if len(f.memoryStreams) > 0 && !o.EmptiesMemoryStreams {
		return bus.E(bus.Conflict, "%s", f.describeMemoryStreams()).WithHint("to accept the loss of their messages, add --discard-last-copies")
	}
	return nil
}

func (f facts) describeMemoryStreams() string {
	return fmt.Sprintf("stopping %s empties these memory streams: %s", f.survivor.Name, strings.Join(f.memoryStreams, ", "))
}

// steps describes what the run does, in order.
func (f facts) steps() (steps []string) {
	for _, n := range f.unstarted() {
		steps = append(steps, fmt.Sprintf("%s: install unibus on host %s", n.Name, n.SSHHost()))
	}

	switch s := f.survivor; {
	case !f.restartsSurvivor():
	case s.HasCopy():
		steps = append(steps, fmt.Sprintf("%s: restart, and keep the copy of its data that was made in %s at %s",
			s.Name, remote.StoreCopy, s.CopiedAt.UTC().Format(time.RFC3339)))
	default:
		steps = append(steps, fmt.Sprintf("%s: stop, copy its data to %s, and start again", s.Name, remote.StoreCopy))
	}

	for _, n := range f.newNodes {
		steps = append(steps, fmt.Sprintf("%s: start, and copy the data of %s", n.Name, f.survivor.Name))
	}
	return append(steps, "check that the cluster has every file stream of "+f.survivor.Name)
}

// warnings describes what is lost, and what the operator has to do afterwards.
func (f facts) warnings() []string {
	name := f.survivor.Name
	warnings := []string{
		fmt.Sprintf("streams that had no replica on %s are lost, and so are the latest messages and revocations if they hadn't reached it", name),
	}

	if len(f.memoryStreams) > 0 {
		warnings = append(warnings, f.describeMemoryStreams())
	}
	if len(f.divergence.Programs) > 0 {
		warnings = append(warnings, fmt.Sprintf("%s keeps its binaries until you run: unibusctl cluster apply --programs", name))
	}
	if changes := f.divergence.Changes; len(changes) > 0 {
		warnings = append(warnings, fmt.Sprintf("only the new nodes get these changes in your files, until you run unibusctl cluster apply: %s",
			strings.Join(applied.Texts(changes), "; ")))
	}
	return warnings
}
