package watchcmd

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/cmd/cmdutil"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/busiest"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/wording"
)

const (
	maxBusiest     = 10
	busiestTimeout = time.Minute
	// usernameLookupTimeout is short, because the API may be slowed by the very traffic that the command is looking
	// for.
	usernameLookupTimeout = 3 * time.Second
)

// runConnBusiest measures the traffic of the connections that match q, and prints the busiest ones.
func runConnBusiest(ctx context.Context, a *cmdutil.App, q bus.ConnectionQuery) error {
	ctx, cancel := a.WithTimeout(ctx, busiestTimeout)
	defer cancel()

	// Use the API by default. With the operator key, an address for each server and no filter, ask the servers
	// directly.
	listConnections := func(ctx context.Context) (bus.ConnectionList, error) {
		return cmdutil.QueryBackend(ctx, a, func(ctx context.Context, b cmdutil.Backend) (bus.ConnectionList, error) { return b.Connections(ctx, q) })
	}
	reach := a.Endpoints()
	reachesEachServer := localfile.Exists(reach.OpsSeed) && len(reach.NATS) >= stream.Replicas
	if reachesEachServer && q == (bus.ConnectionQuery{}) {
		servers, err := busiest.Dial(ctx, reach)
		if err != nil {
			return err
		}
		defer servers.Close()
		listConnections = servers.List
	}

	a.Infof("measuring traffic for %s", busiest.Window)
	ranked, lastList, err := busiest.Measure(ctx, listConnections)
	if err != nil {
		return err
	}

	ranked = ranked[:min(len(ranked), maxBusiest)]
	addUsernames(ctx, a, ranked)
	if err := printBusiest(a, ranked, lastList); err != nil {
		return err
	}
	notePartial(a, lastList.IsPartial)
	return checkAllServersResponded(lastList)
}

// addUsernames fills in the missing usernames in conns. Those that can't be looked up in time stay empty.
func addUsernames(ctx context.Context, a *cmdutil.App, conns []busiest.Connection) {
	ctx, cancel := context.WithTimeout(ctx, usernameLookupTimeout)
	defer cancel()

	_ = a.ReadBackend(ctx, func(ctx context.Context, b cmdutil.Backend) error {
		handleByKey := map[string]bus.Handle{}
		for i, c := range conns {
			if c.Handle == "" && handleByKey[c.NKey] == "" {
				user, _ := b.User(ctx, c.NKey)
				handleByKey[c.NKey] = user.Handle
			}
			conns[i].Handle = cmp.Or(c.Handle, handleByKey[c.NKey])
		}
		return nil
	})
}

// printBusiest prints the busiest connections with their transfer rates. list says which servers responded.
func printBusiest(a *cmdutil.App, conns []busiest.Connection, list bus.ConnectionList) error {
	if len(conns) == 0 && !a.JSON {
		a.Infof("no matching connections (servers %s)", list.Servers)
	}
	if len(conns) > 0 && !a.JSON {
		defer a.Infof(`To stop one, see "A link is congested" in: %s`, troubleshootingCommand)
	}

	header := table.Row{"user", "account", "node", "address", "sends", "receives"}
	var shortenedKeys []string
	row := func(c busiest.Connection) table.Row {
		user := cmp.Or(string(c.Handle), c.NKey)
		if a.IsBrief() && c.Handle == "" {
			shortenedKeys = append(shortenedKeys, user)
			user = cmdutil.ShortKey(user)
		}
		return table.Row{
			user, cmp.Or(string(c.Account), "(rooms)"), c.Server, c.Address,
			wording.FormatSize(c.InRate) + "/s", wording.FormatSize(c.OutRate) + "/s",
		}
	}

	if !a.IsBrief() {
		document := map[string]any{"connections": conns, "servers": list.Servers, "missing": list.Missing}
		return term.PrintRows(&a.Console, document, conns, header, row)
	}

	// The short table abbreviates the keys of unknown users, so print them in full below it.
	err := cmdutil.ShowList(a, conns, header, row)
	slices.Sort(shortenedKeys)
	for _, key := range slices.Compact(shortenedKeys) {
		a.Infof("full public key: %s", key)
	}
	return err
}
