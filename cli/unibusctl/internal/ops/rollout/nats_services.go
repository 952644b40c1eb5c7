package rollout

import (
	"context"
	"slices"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/sys"
)

// natsServices implements [Services] through the NATS system account, for commands that have no ssh access. It can
// neither restart a server nor read its log.
type natsServices struct{ reach nodes.Reach }

// dial returns a connection, to the node's server if possible, and that server's ID.
func (s natsServices) dial(ctx context.Context, node string) (nc *nats.Conn, serverID string, err error) {
	if nc, err = s.reach.DialSysAt(ctx, node); err != nil {
		return nil, "", err
	}
	if nc.ConnectedServerName() == node {
		return nc, nc.ConnectedServerId(), nil
	}

	servers, err := sys.Servers(ctx, nc, 0 /* number of servers unknown */)
	if err != nil {
		nc.Close()
		return nil, "", err
	}
	i := slices.IndexFunc(servers, func(s sys.Server) bool { return s.Name == node })
	if i < 0 {
		nc.Close()
		return nil, "", bus.E(bus.Unavailable, "the server does not answer")
	}
	return nc, servers[i].ID, nil
}

func (s natsServices) varz(ctx context.Context, node string) (sys.Varz, error) {
	ctx, cancel := context.WithTimeout(ctx, reloadTimeout)
	defer cancel()
	nc, serverID, err := s.dial(ctx, node)
	if err != nil {
		return sys.Varz{}, err
	}
	defer nc.Close()
	return sys.RequestVarz(ctx, nc, serverID)
}

// Reload returns an error if the server rejects its configuration.
func (s natsServices) Reload(ctx context.Context, node string) (Loading, error) {
	nc, serverID, err := s.dial(ctx, node)
	if err != nil {
		return Loading{}, err
	}
	defer nc.Close()

	ctx, cancel := context.WithTimeout(ctx, reloadTimeout)
	defer cancel()
	if err := sys.Reload(ctx, nc, serverID); err != nil {
		return Loading{}, err
	}
	varz, err := sys.RequestVarz(ctx, nc, serverID)
	return Loading{Digest: configDigest(varz)}, err
}

func (natsServices) Restart(_ context.Context, node string, _ []string) (Loading, error) {
	return Loading{}, bus.E(bus.Internal, "cannot restart %s without ssh", node)
}

// Process returns an error for a server that doesn't respond, because it may still be running.
func (s natsServices) Process(ctx context.Context, node string) (Process, error) {
	nc, serverID, err := s.dial(ctx, node)
	if err != nil {
		return Process{}, err
	}
	nc.Close()
	return Process{ID: serverID}, nil
}

func (natsServices) ServerErrors(context.Context, string, Process) []string { return nil }

// varzOf returns the VARZ of a node's server, over a new connection.
func (r *Rollout) varzOf(ctx context.Context, h *remote.Host) (sys.Varz, error) {
	if !r.KnowsAddresses() {
		return natsServices{r.Reach}.varz(ctx, h.Name)
	}
	return r.Reach.VarzOf(ctx, h.Node)
}
