package rollout

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/internal/ops/doctor"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/cli/unibusctl/internal/term"
)

const (
	// reloadTimeout limits the reload of one server. recoveryTimeout limits the time until the cluster has recovered,
	// which includes leader elections and the clients' reconnect delay.
	reloadTimeout        = 15 * time.Second
	recoveryTimeout      = 60 * time.Second
	recoveryPollInterval = 100 * time.Millisecond
)

// reloadResult is the result of one reload.
type reloadResult struct {
	Node           string `json:"node"`
	Clients        int    `json:"clients"`      // connections to all servers before the reload
	Dropped        int    `json:"dropped"`      // peak number of disconnected clients
	ReconnectMS    int64  `json:"back_ms"`      // milliseconds until the client count recovered; 0 if it never dropped
	ReadyMS        int64  `json:"ready_ms"`     // milliseconds until the server had its new configuration and every node was ready
	LoadedAt       string `json:"loaded_at"`    // time of the reload, by the server's clock
	ClientsMissing bool   `json:"not_all_back"` // some clients did not reconnect; they may have exited
}

// Reload makes servers reload their configuration, one at a time: the nodes in only, in that order, or all. It stops at
// the first node after which the cluster does not recover within a minute.
func Reload(ctx context.Context, c *term.Console, o Options, only []string, dryRun bool) error {
	var change string
	plan := func(ctx context.Context) (operation.Plan, error) {
		running, err := listServers(ctx, o.Endpoints)
		if err != nil {
			return operation.Plan{}, err
		}
		want, err := selectServers(only, running)
		if err != nil {
			return operation.Plan{}, err
		}
		change = "reload " + strings.Join(want, ", ") + ", one after the other"
		return operation.Plan{
			Refusal:  o.Endpoints.AllReady(ctx),
			Question: change + "?",
			Terms:    serverNames(running),
			Changes:  []string{change},
			Act: func(ctx context.Context, _ remote.Lock) error {
				return reloadEach(ctx, c, o.Endpoints, o.Live, want, running)
			},
		}, nil
	}
	err := operation.Run(ctx, c, operation.Operation{Action: "cluster.reload", Log: o.Log, OnlyPlans: dryRun, Plan: plan})
	if err == nil && dryRun {
		return c.PrintPlan(change)
	}
	return err
}

func listServers(ctx context.Context, reach nodes.Reach) ([]sys.Server, error) {
	nc, err := reach.DialSys(ctx)
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	return sys.Servers(ctx, nc, 0)
}

func reloadEach(ctx context.Context, c *term.Console, reach nodes.Reach, open doctor.OpenLiveFunc, want []string, running []sys.Server) error {
	before, err := surveyAccounts(ctx, reach, serverNames(running))
	if err != nil {
		return err
	}
	defer reportSharesSince(ctx, c, reach, serverNames(running), before)
	done := []reloadResult{}
	for i, node := range want {
		r, err := reloadWithAccounts(ctx, c, reach, open, node, serverNames(running))
		if err != nil {
			if left := want[i+1:]; len(left) > 0 {
				c.Infof("not reloaded: %s", strings.Join(left, ", "))
			}
			e := bus.E(bus.CodeOf(err), "%s: %w", node, err)
			left := []string{}
			for _, n := range want[i:] {
				left = append(left, "--node", n)
			}
			return e.WithHint("unibusctl cluster status, and then: unibusctl cluster reload %s", left)
		}
		done = append(done, r)
		if !c.JSON {
			c.Printf("%s", formatReloadResult(r))
		}
	}
	if c.JSON {
		return c.Print(map[string]any{"reloaded": done}, nil)
	}
	return nil
}

// reloadWithAccounts reloads one server, and checks what that has done to its application accounts. This
// command cannot read the node's files, so it notices a removed account only afterwards, and then stops
// before the other nodes lose the account too.
func reloadWithAccounts(
	ctx context.Context, c *term.Console, reach nodes.Reach, open doctor.OpenLiveFunc, node string, all []string,
) (reloadResult, error) {
	before, err := surveyAccounts(ctx, reach, all)
	if err != nil {
		return reloadResult{}, err
	}
	r, err := reloadServer(ctx, c, reach, node)
	if err != nil {
		return r, err
	}
	after, err := surveyAccounts(ctx, reach, all)
	if err != nil {
		return r, err
	}
	var changes AccountChanges
	changes.addDiff(accountNames(before), accountNames(after))
	WarnOfLeftovers(ctx, c, open, reach, changes)
	warnOfLateAccounts(c, node, before, after)
	inventory.WarnOfIndirectShares(c, sharesAnywhere(before), sharesOn(after, node))
	WarnOfDeletions(ctx, c, reach, all, inventory.SharesNotIn(sharesAnywhere(before), sharesOn(after, node)))
	return r, cmp.Or(checkNoAccountLost(node, before, after), checkLoadedShares(ctx, open, reach, node, before, after))
}

func formatReloadResult(r reloadResult) string {
	s := fmt.Sprintf("reloaded %s: ready in %d ms", r.Node, r.ReadyMS)
	switch {
	case r.ClientsMissing:
		return s + fmt.Sprintf("; of %d clients some did not come back, at most %d were missing", r.Clients, r.Dropped)
	case r.Dropped > 0:
		return s + fmt.Sprintf("; %d of %d clients were cut off and back after %d ms", r.Dropped, r.Clients, r.ReconnectMS)
	}
	return s + fmt.Sprintf("; none of %d clients was cut off", r.Clients)
}

// selectServers returns the names of the servers to reload, in order.
func selectServers(named []string, running []sys.Server) ([]string, error) {
	all := serverNames(running)
	if len(named) == 0 {
		return all, nil
	}
	for _, n := range named {
		if !slices.Contains(all, n) {
			return nil, bus.E(bus.NotFound, "cannot reload the requested node: no server %s answers; the running servers are %s", term.Quote(n),
				strings.Join(all, ", ")).WithHint("unibusctl cluster status")
		}
	}
	return named, nil
}

// reloadServer reloads one server and waits until the cluster has recovered.
func reloadServer(ctx context.Context, c *term.Console, reach nodes.Reach, node string) (r reloadResult, err error) {
	nc, err := reach.DialSysAt(ctx, node)
	if err != nil {
		return r, err
	}
	defer nc.Close()
	before, err := sys.Servers(ctx, nc, 0)
	if err != nil {
		return r, err
	}
	i := slices.IndexFunc(before, func(s sys.Server) bool { return s.Name == node })
	if i < 0 {
		return r, bus.E(bus.Unavailable, "the server does not answer")
	}
	r = reloadResult{Node: node, Clients: countClients(before)}
	began := c.Now()
	former, loaded, err := requestReload(ctx, nc, before[i].ID)
	if err != nil {
		return r, err
	}
	if err := cmp.Or(closeLinksSince(ctx, c, reach, former, loaded), checkHarmfulReload(before, node, loaded)); err != nil {
		return r, err
	}
	recoveryCtx, cancel := context.WithTimeout(ctx, recoveryTimeout)
	defer cancel()
	why := "the server has not loaded the new configuration"
	for {
		current, err := sys.Servers(recoveryCtx, nc, len(before))
		if err == nil {
			j := slices.IndexFunc(current, func(s sys.Server) bool { return s.Name == node })
			switch missing := r.Clients - countClients(current); {
			case missing > 0:
				r.Dropped = max(r.Dropped, missing)
				r.ReconnectMS = 0
				why = fmt.Sprintf("%d clients have not reconnected", missing)
			case r.Dropped > 0 && r.ReconnectMS == 0:
				r.ReconnectMS = c.Now().Sub(began).Milliseconds()
			}
			if r.ReadyMS == 0 && j >= 0 && current[j].ConfigLoadTime.After(before[i].ConfigLoadTime) {
				if err := reach.AllReady(recoveryCtx); err == nil {
					r.ReadyMS = c.Now().Sub(began).Milliseconds()
					r.LoadedAt = current[j].ConfigLoadTime.UTC().Format(time.RFC3339Nano)
				} else {
					why = err.Error()
				}
			}
			waited := c.Now().Sub(began) > time.Second // a server closes connections a moment after it has answered
			clientsAreBack := r.Dropped == 0 || r.ReconnectMS > 0
			if r.ReadyMS > 0 && waited && clientsAreBack {
				return r, nil
			}
			if r.ReadyMS > 0 && c.Now().Sub(began) > reloadTimeout { // a client that has ended never comes back
				r.ClientsMissing = true
				return r, nil
			}
		}
		if stream.Pause(recoveryCtx, recoveryPollInterval) != nil {
			return r, cmp.Or(ctx.Err(), error(bus.E(bus.Unavailable, "the cluster has not recovered after %s: %s", recoveryTimeout, why)))
		}
	}
}

// requestReload returns the state of a server before and after its reload.
func requestReload(ctx context.Context, nc *nats.Conn, server string) (before, after sys.Varz, err error) {
	ctx, cancel := context.WithTimeout(ctx, reloadTimeout)
	defer cancel()
	if before, err = sys.RequestVarz(ctx, nc, server); err != nil {
		return before, after, err
	}
	if err := sys.Reload(ctx, nc, server); err != nil {
		return before, after, err
	}
	after, err = sys.RequestVarz(ctx, nc, server)
	return before, after, err
}

// checkHarmfulReload returns an error if a reload has changed the node's cluster name or lowered its message size limit.
// nats-server applies both harmful changes without a warning. A lower limit is accepted as intended if another server already
// has it. These changes become visible only after the first node has reloaded; `config check --against` finds them earlier.
func checkHarmfulReload(before []sys.Server, node string, varz sys.Varz) error {
	least := 0
	for i, s := range before {
		if s.Name != node && s.Cluster != varz.Cluster.Name {
			return bus.E(bus.Conflict,
				"its cluster.name is %s now, and that of %s is %s, so the other servers will refuse routes from this node; change the name back",
				term.Quote(varz.Cluster.Name), s.Name, term.Quote(s.Cluster))
		}
		if i == 0 || s.MaxPayload < least {
			least = s.MaxPayload
		}
	}
	if varz.MaxPayload < least {
		return bus.E(bus.Conflict,
			"max_payload is %d now, not %d: the server will disconnect any client that sends a larger message; change it back, "+
				"or repeat the command to accept the lower limit",
			varz.MaxPayload, least)
	}
	return nil
}

func serverNames(servers []sys.Server) (out []string) {
	for _, s := range servers {
		out = append(out, s.Name)
	}
	return out
}

func countClients(servers []sys.Server) (n int) {
	for _, s := range servers {
		n += s.Connections
	}
	return n
}
