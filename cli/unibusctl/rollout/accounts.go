package rollout

import (
	"context"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/sys"
)

// CheckAccountEvents returns an error unless the server of each named node runs a configuration of level 9 or later. Only that
// lets the services watch the connections of application accounts. nc is a connection to the NATS account CTRL.
func CheckAccountEvents(ctx context.Context, nc *nats.Conn, names []string) error {
	servers, err := sys.RequestAppAccounts(ctx, nc, names)
	if err != nil {
		return err
	}
	for _, node := range names {
		switch accounts, answered := servers[node]; {
		case !answered:
			return bus.E(bus.Unavailable, "the server of %s does not say which configuration it runs", node).
				WithHint("unibusctl cluster status")
		case accounts == nil:
			return bus.E(bus.Conflict, "every node needs the configuration of this release first: the server of %s runs an older one", node).
				WithHint("unibusctl deploy stage ... --yes, then unibusctl cluster rollout upgrade ... --yes")
		}
	}
	return nil
}
