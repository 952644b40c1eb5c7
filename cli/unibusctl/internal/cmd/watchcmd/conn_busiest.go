package watchcmd

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/ops/busiest"
	"unibus.internal/cli/unibusctl/internal/term"
)

const (
	maxBusiest     = 10
	busiestTimeout = time.Minute
	// handlesTimeout is short, because the API may wait behind the very traffic that is to be found.
	handlesTimeout = 3 * time.Second
)

func runConnBusiest(ctx context.Context, a *cmdutil.App, q bus.ConnectionQuery) error {
	ctx, cancel := a.WithTimeout(ctx, busiestTimeout)
	defer cancel()
	list := func(ctx context.Context) (bus.ConnectionList, error) {
		return cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) (bus.ConnectionList, error) { return b.Connections(ctx, q) })
	}
	reach := a.Endpoints()
	reachesEachServer := term.Exists(reach.OpsSeed) && len(reach.NATS) >= stream.Replicas
	if reachesEachServer && q == (bus.ConnectionQuery{}) {
		servers, err := busiest.Dial(ctx, reach)
		if err != nil {
			return err
		}
		defer servers.Close()
		list = servers.List
	}
	a.Infof("measuring traffic for %s", busiest.Window)
	ranked, last, err := busiest.Measure(ctx, list)
	if err != nil {
		return err
	}
	ranked = ranked[:min(len(ranked), maxBusiest)]
	addHandles(ctx, a, ranked)
	if err := printBusiest(a, ranked, last); err != nil {
		return err
	}
	return checkAllServersResponded(last)
}

// addHandles fills in the missing handles, as far as the cluster tells them in time.
func addHandles(ctx context.Context, a *cmdutil.App, conns []busiest.Connection) {
	ctx, cancel := context.WithTimeout(ctx, handlesTimeout)
	defer cancel()
	_ = a.ReadBackend(ctx, func(ctx context.Context, b cmdutil.Backend) error {
		handles := map[string]bus.Handle{}
		for i, c := range conns {
			if c.Handle == "" && handles[c.NKey] == "" {
				user, _ := b.User(ctx, c.NKey)
				handles[c.NKey] = user.Handle
			}
			conns[i].Handle = cmp.Or(c.Handle, handles[c.NKey])
		}
		return nil
	})
}

func printBusiest(a *cmdutil.App, conns []busiest.Connection, list bus.ConnectionList) error {
	if len(conns) == 0 && !a.JSON {
		a.Infof("no matching connections (servers %s)", list.Servers)
	}
	if len(conns) > 0 && !a.JSON {
		defer a.Infof(`To stop one, see "A link is congested" in: %s`, troubleshootingCommand)
	}
	header := table.Row{"user", "account", "node", "address", "sends", "receives"}
	var shortened []string
	row := func(c busiest.Connection) table.Row {
		user := cmp.Or(string(c.Handle), c.NKey)
		if a.IsBrief() && c.Handle == "" {
			shortened = append(shortened, user)
			user = cmdutil.ShortKey(user)
		}
		return table.Row{user, cmp.Or(string(c.Account), "(rooms)"), c.Server, c.Address, term.FormatSize(c.InRate) + "/s", term.FormatSize(c.OutRate) + "/s"}
	}
	if !a.IsBrief() {
		document := map[string]any{"connections": conns, "servers": list.Servers, "missing": list.Missing}
		return term.PrintRows(&a.Console, document, conns, header, row)
	}
	err := cmdutil.ShowList(a, conns, header, row)
	slices.Sort(shortened)
	for _, key := range slices.Compact(shortened) {
		a.Infof("full public key: %s", key)
	}
	return err
}
