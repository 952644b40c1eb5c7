package assignments

import (
	"context"
	"slices"
	"time"

	"unibus.internal/internal/natsd/sys"
)

const monitorTimeout = 2 * time.Second

// serverState is the local server's view of the metadata's Raft group. The zero value means that it is unknown.
type serverState struct {
	leader    string
	term      uint64
	connected []string // the servers to which it has a route, sorted
}

// readServer asks the local server, which runs on node, for its state. The cost doesn't grow with the number of streams.
func readServer(ctx context.Context, monitor *sys.Monitor, node string) (serverState, error) {
	ctx, cancel := context.WithTimeout(ctx, monitorTimeout)
	defer cancel()

	routez, err := monitor.Routez(ctx)
	if err != nil {
		return serverState{}, err
	}

	// Read the term after the routes, so that any later term is known to have begun after a route was lost.
	group, err := monitor.MetaGroup(ctx)
	if err != nil {
		return serverState{}, err
	}

	state := serverState{leader: group.Peers[group.Leader].Name, term: group.Term}
	if group.Leader != "" && group.Leader == group.ID {
		state.leader = node
	}
	for _, route := range routez.Routes {
		state.connected = append(state.connected, route.RemoteName)
	}
	slices.Sort(state.connected)
	state.connected = slices.Compact(state.connected) // there are several routes to each server
	return state, nil
}
