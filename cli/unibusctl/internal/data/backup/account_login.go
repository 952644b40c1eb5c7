package backup

import (
	"cmp"
	"context"
	"fmt"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/data/streamio"
	"unibus.internal/internal/control/lease"
	"unibus.internal/internal/natsd/appstream"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/sys"
)

// AccountLogin provides access to a cluster's application accounts.
type AccountLogin struct {
	// Declared returns the accounts that each responding server has, by node.
	Declared func(context.Context) (map[string]sys.AppAccounts, error)
	// Shares returns the shares between accounts that any server has. It is nil in a drill.
	Shares func(context.Context) ([]bus.AppShare, error)
	Dial   func(context.Context, bus.AppAccount) (*nats.Conn, error)
	// Replicas returns each responding server's replicas of an account's streams, by node. It is nil in a drill.
	Replicas func(context.Context, bus.AppAccount) (map[string][]appstream.Replica, error)
	// Holdings is like Replicas, but includes the consumers. Only a restore needs it.
	Holdings func(context.Context, bus.AppAccount) (map[string]map[string]sys.JszStream, error)
	// DescribeLoss says why a stream whose only replica is on the given node may have lost messages, or returns "" if
	// that node has inspected its store and found no loss. Only a backup needs it.
	DescribeLoss func(stream bus.AppStream, node string) string
}

func (l AccountLogin) client(account bus.AppAccount) *streamio.Client {
	return streamio.NewClient(func(ctx context.Context) (*nats.Conn, error) { return l.Dial(ctx, account) })
}

// AccountHoldings returns each server's own state of an account's streams and consumers, by node and stream name. It
// retries until at least one server responds.
func AccountHoldings(ctx context.Context, view *lease.View, account bus.AppAccount) (byNode map[string]map[string]sys.JszStream, err error) {
	byNode, err = askUntilOneResponds(ctx, view, func(nodes []string) (map[string]map[string]sys.JszStream, error) {
		return appstream.Holdings(ctx, sys.AppSurvey{Conn: view.Config().Conn, Nodes: nodes}, account)
	})
	if err != nil {
		return nil, fmt.Errorf("its replicas cannot be compared: %w", err)
	}
	return byNode, nil
}

// AccountReplicas asks the servers of view's cluster for their replicas of an account's streams.
func AccountReplicas(ctx context.Context, view *lease.View, account bus.AppAccount) (map[string][]appstream.Replica, error) {
	nodes, err := view.Nodes(ctx)
	if err != nil {
		return nil, err
	}
	return appstream.ReplicasByNode(ctx, sys.AppSurvey{Conn: view.Config().Conn, Nodes: nodes}, account)
}

// DeclaredAccounts asks the servers of view's cluster for their application accounts.
func DeclaredAccounts(ctx context.Context, view *lease.View) (byNode map[string]sys.AppAccounts, err error) {
	byNode, err = askUntilOneResponds(ctx, view, func(nodes []string) (map[string]sys.AppAccounts, error) {
		return sys.RequestAppAccounts(ctx, view.Config().Conn, nodes)
	})
	if err != nil {
		return nil, bus.E(bus.Unavailable, "cannot list the application accounts: %w", err).WithHint("unibusctl cluster status")
	}
	return byNode, nil
}

// askUntilOneResponds calls ask with the names of all nodes, until at least one of them responds or
// streamio.LeaderTimeout has passed. It returns the responses by node.
func askUntilOneResponds[T any](ctx context.Context, view *lease.View, ask func(nodes []string) (map[string]T, error)) (byNode map[string]T, err error) {
	err = streamio.Retry(ctx, streamio.LeaderTimeout, func() error {
		nodes, err := view.Nodes(ctx)
		if err != nil {
			return err
		}
		byNode, err = ask(nodes)
		if len(byNode) == 0 {
			return cmp.Or(err, jsapi.ErrNoResponse)
		}
		return nil
	})
	return byNode, err
}
