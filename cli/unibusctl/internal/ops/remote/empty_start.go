package remote

import (
	"context"
	"slices"
	"strconv"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/internal/natsd/stream"
)

// StoreState shows what a node's store holds, and whether the node is running.
type StoreState struct {
	HasStore   bool // nats-server has run with this disk
	HasStreams bool // the store has at least one stream, so the node has been part of a working cluster

	// HasCheckpoint means that the membership service remembers a working cluster. That outlasts a lost data disk.
	HasCheckpoint bool

	IsStarted       bool // unibus.target is active
	IsServerRunning bool

	// HasOwnRoute means that the server of a three-node cluster has a third route, to itself. An empty server takes its
	// number of routes as the size of the cluster, so it then can't become the leader without the votes of all nodes.
	HasOwnRoute bool
}

// StoreState asks the host about its store and its units. It also works on a host without unibus.
func (h *Host) StoreState(ctx context.Context) (StoreState, error) {
	output, err := h.Run(ctx, "store_state")
	routes, _ := strconv.Atoi(output.Get("routes")) // 0 if unibus isn't installed
	return StoreState{
		HasStore: output.Get("store") != "", HasStreams: output.Get("streams") != "", HasCheckpoint: output.Get("checkpoint") != "",
		IsStarted: output.Get("target") != "", IsServerRunning: output.Get("server") != "",
		HasOwnRoute: routes >= stream.Replicas,
	}, err
}

// CheckEmptyStart returns an error if starting the named nodes could let two empty nodes outvote the third, which has
// the cluster's data. all holds every node. A route to itself (see StoreState.HasOwnRoute) makes an empty node wait for
// the third, but doesn't protect the newest streams. So two empty nodes may start only if they have those routes and
// the third's store has been copied, or if no node has data, as in a new cluster.
//
// If the third node can't be asked, and neither of the others remembers a cluster, the cluster may well be new.
// CheckEmptyStart then only prints a warning.
func CheckEmptyStart(ctx context.Context, c dialog.Session, all []*Host, starting ...string) error {
	if len(all) != stream.Replicas { // in a larger cluster, two nodes are no majority
		return nil
	}

	// A node that doesn't respond gets a nil state.
	states, _ := nodes.MapConcurrently(all, func(h *Host) (*StoreState, error) {
		state, err := h.StoreState(ctx)
		if err != nil {
			return nil, err
		}
		return &state, nil
	})

	var empty []*Host
	var third *Host
	isProtected, mayBeNew := true, true
	for i, h := range all {
		if states[i] == nil || states[i].HasStreams {
			third = h
			mayBeNew = mayBeNew && states[i] == nil
			continue
		}
		empty = append(empty, h)
		isProtected = isProtected && states[i].HasOwnRoute
		mayBeNew = mayBeNew && !states[i].HasCheckpoint
	}

	startsEmptyNode := slices.ContainsFunc(empty, func(h *Host) bool { return slices.Contains(starting, h.Name) })
	if len(empty) != 2 || !startsEmptyNode {
		return nil
	}
	if isProtected {
		survivor, _ := third.SurvivorState(ctx) // a node that doesn't respond has no copy that we know of
		if survivor.HasCopy() || mayBeNew {
			return nil
		}
	}

	if mayBeNew {
		c.WarnAlways("nodes %s and %s have no data, and %s can't be reached. Unless this is a new cluster, don't run both: "+
			"they would outvote %[3]s, and every stream would be lost. See: unibusctl help replace-a-node", empty[0].Name, empty[1].Name, third.Name)
		return nil
	}
	return bus.E(bus.Conflict, "nodes %s and %s have no data, so they were not started: they could outvote %s, and every stream would be lost",
		empty[0].Name, empty[1].Name, third.Name).WithHint("%s", ReplaceBothCommand(empty[0], empty[1]))
}

// ReplaceBothCommand returns the command that safely starts two empty nodes beside the one that has the data.
func ReplaceBothCommand(first, second *Host) bus.ShellLiteral {
	return bus.ShellLiteral(bus.Command("unibusctl cluster replace %s %s %s %s", first.Name, first.SSH, second.Name, second.SSH))
}
