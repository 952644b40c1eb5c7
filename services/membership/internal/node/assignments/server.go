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

	var routez struct {
		Routes []struct {
			Name string `json:"remote_name"`
		} `json:"routes"`
	}
	if err := monitor.Read(ctx, "/routez", &routez); err != nil {
		return serverState{}, err
	}

	// Read the term after the routes, so that any later term is known to have begun after a route was lost.
	var raftz map[string]map[string]struct {
		ID, Leader string
		Term       uint64
		Peers      map[string]struct{ Name string }
	}
	if err := monitor.Read(ctx, "/raftz?group=_meta_", &raftz); err != nil {
		return serverState{}, err
	}

	group := raftz["SYS"]["_meta_"]
	state := serverState{leader: group.Peers[group.Leader].Name, term: group.Term}
	if group.Leader != "" && group.Leader == group.ID {
		state.leader = node
	}
	for _, route := range routez.Routes {
		state.connected = append(state.connected, route.Name)
	}
	slices.Sort(state.connected)
	state.connected = slices.Compact(state.connected) // there are several routes to each server
	return state, nil
}
