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
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/doctor"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodes"
	"unibus.internal/cli/unibusctl/internal/ops/operation"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/stream"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/wording"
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
	Clients        int    `json:"clients" doc:"The number of client connections in the cluster before the reload."`
	Dropped        int    `json:"dropped" doc:"The largest number of clients that were disconnected at the same time."`
	ReconnectMS    int64  `json:"back_ms" doc:"How long the clients took to reconnect, or 0 if none was disconnected."`
	ReadyMS        int64  `json:"ready_ms" doc:"How long it took until all nodes were ready with the new configuration."`
	LoadedAt       string `json:"loaded_at" doc:"When the server loaded the configuration, according to its own clock."`
	ClientsMissing bool   `json:"not_all_back" doc:"True if some clients hadn't reconnected after 15 seconds."`
}

// Reload makes the servers reload their configuration, one at a time, after asking for confirmation. It reloads
// onlyNodes in the given order, or all running servers if that is empty. It stops at the first node after which the
// cluster doesn't recover within a minute.
func Reload(ctx context.Context, c dialog.Console, o Options, onlyNodes []string, dryRun bool) error {
	var change string
	plan := func(ctx context.Context) (operation.Plan, error) {
		running, err := listServers(ctx, o.Endpoints)
		if err != nil {
			return operation.Plan{}, err
		}
		toReload, err := selectServers(onlyNodes, running)
		if err != nil {
			return operation.Plan{}, err
		}

		change = "reload " + strings.Join(toReload, ", ") + ", one after the other"
		return operation.Plan{
			Refusal:  o.Endpoints.AllReady(ctx), // fails the operation unless all nodes are ready
			Question: change + "?",
			Terms:    serverNames(running), // the plan is rejected if these change after the confirmation
			Changes:  []string{change},
			Act: func(ctx context.Context, _ remote.Lock) error {
				return reloadEach(ctx, c, o.Endpoints, o.Live, toReload, running)
			},
		}, nil
	}

	err := operation.Run(ctx, c, operation.Operation{Action: "cluster.reload", Log: o.Log, OnlyPlans: dryRun, Plan: plan})
	if err == nil && dryRun {
		return c.PrintPlan(change)
	}
	return err
}

// listServers returns the servers that are currently running.
func listServers(ctx context.Context, reach nodes.Reach) ([]sys.Server, error) {
	nc, err := reach.DialSys(ctx)
	if err != nil {
		return nil, err
	}
	defer nc.Close()
	return sys.Servers(ctx, nc, 0)
}

// reloadEach reloads the servers in toReload one at a time, and prints the results. If one fails, it stops, and the
// error's hint gives the command to continue. running lists all running servers.
func reloadEach(ctx context.Context, c dialog.Console, reach nodes.Reach, open doctor.OpenLiveFunc, toReload []string, running []sys.Server) error {
	accountsBefore, err := surveyAccounts(ctx, reach, serverNames(running))
	if err != nil {
		return err
	}
	defer reportSharesSince(ctx, c, reach, serverNames(running), accountsBefore)

	results := []reloadResult{}
	for i, node := range toReload {
		result, err := reloadWithAccounts(ctx, c, reach, open, node, serverNames(running))
		if err != nil {
			if skipped := toReload[i+1:]; len(skipped) > 0 {
				c.Infof("not reloaded: %s", strings.Join(skipped, ", "))
			}

			nodeErr := bus.E(bus.CodeOf(err), "%s: %w", node, err)
			resumeArgs := []string{}
			for _, n := range toReload[i:] {
				resumeArgs = append(resumeArgs, "--node", n)
			}
			return nodeErr.WithHint("unibusctl cluster status. If you have edited local.conf on %s, check it and that server's log. "+
				"Then: unibusctl cluster reload %s", node, resumeArgs)
		}

		results = append(results, result)
		if !c.Invoked().JSON {
			c.Printf("%s", formatReloadResult(result))
		}
	}

	if c.Invoked().JSON {
		return c.Print(map[string]any{"reloaded": results}, nil)
	}
	return nil
}

// reloadWithAccounts reloads one server, and checks the effect on its application accounts and shares (exports between
// accounts). This command can't read the node's files, so it notices a removed or reused account only afterwards. It
// then returns an error, so that the caller stops before the other nodes follow.
func reloadWithAccounts(
	ctx context.Context, c dialog.Console, reach nodes.Reach, open doctor.OpenLiveFunc, node string, allNodes []string,
) (reloadResult, error) {
	before, err := surveyAccounts(ctx, reach, allNodes)
	if err != nil {
		return reloadResult{}, err
	}
	result, err := reloadServer(ctx, c, reach, node)
	if err != nil {
		return result, err
	}
	after, err := surveyAccounts(ctx, reach, allNodes)
	if err != nil {
		return result, err
	}

	// Warn about side effects of the accounts and shares that the reload has added.
	warnOfLateAccounts(c, node, before, after)
	inventory.WarnOfIndirectShares(c, sharesAnywhere(before), sharesOn(after, node))
	WarnOfDeletions(ctx, c, reach, allNodes, inventory.SharesNotIn(sharesAnywhere(before), sharesOn(after, node)))

	if err := cmp.Or(checkNoAccountLost(node, before, after), checkLoadedShares(node, before, after)); err != nil {
		return result, err
	}
	return result, checkLoadedAccounts(ctx, open, reach, before, after)
}

// formatReloadResult returns a line that says how long a reload took and how many clients it disconnected.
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

// selectServers returns the names of the servers to reload: those in named, or all running servers if named is empty.
// It returns an error if a named server isn't running.
func selectServers(named []string, running []sys.Server) ([]string, error) {
	all := serverNames(running)
	if len(named) == 0 {
		return all, nil
	}

	for _, n := range named {
		if !slices.Contains(all, n) {
			return nil, bus.E(bus.NotFound, "cannot reload the requested node: no server %s answers; the running servers are %s", wording.Quote(n),
				strings.Join(all, ", ")).WithHint("unibusctl cluster status")
		}
	}
	return named, nil
}

// reloadServer reloads one server, and waits until it has loaded its configuration, all nodes are ready, and the
// clients have reconnected. The result records how long that took and how many clients were dropped.
func reloadServer(ctx context.Context, c dialog.Console, reach nodes.Reach, node string) (result reloadResult, err error) {
	nc, err := reach.DialSysAt(ctx, node)
	if err != nil {
		return result, err
	}
	defer nc.Close()

	// Record the state of all servers before the reload.
	serversBefore, err := sys.Servers(ctx, nc, 0 /* number of servers unknown */)
	if err != nil {
		return result, err
	}
	indexBefore := slices.IndexFunc(serversBefore, func(s sys.Server) bool { return s.Name == node })
	if indexBefore < 0 {
		return result, bus.E(bus.Unavailable, "the server does not answer")
	}

	result = reloadResult{Node: node, Clients: countClients(serversBefore)}
	began := c.Now()
	varzBefore, varzAfter, err := requestReload(ctx, nc, serversBefore[indexBefore].ID)
	if err != nil {
		return result, err
	}

	// Close the leaf node connections that the reload has made outdated, and stop if it has changed a setting that does
	// harm.
	if err := cmp.Or(closeLinksSince(ctx, c, reach, varzBefore, varzAfter),
		checkHarmfulReload(serversBefore, node, varzAfter)); err != nil {
		return result, err
	}

	// Poll until two things have happened. Each is recorded as a time in result, which stays 0 until then:
	//
	//   - ReadyMS: the server has loaded the new configuration, and all nodes are ready.
	//   - ReconnectMS: the clients that were dropped, if any, are back.
	//
	// Failed polls are simply retried. The loop fails if the first hasn't happened within recoveryTimeout (60 s).
	recoveryCtx, cancel := context.WithTimeout(ctx, recoveryTimeout)
	defer cancel()
	waitReason := "the server has not loaded the new configuration"

	// A server closes connections shortly after it has responded to the reload. A changed setting may even stop it.
	settleTime := time.Second
	if varzAfter.ConfigDigest != varzBefore.ConfigDigest {
		settleTime = survivalPeriod
	}
	for {
		servers, err := sys.Servers(recoveryCtx, nc, len(serversBefore))
		if err == nil {
			index := slices.IndexFunc(servers, func(s sys.Server) bool { return s.Name == node })
			if index >= 0 && servers[index].ID != serversBefore[indexBefore].ID {
				return result, bus.E(bus.Unavailable, "%w after the reload", errServerExited)
			}

			// Track how many clients were dropped, and when they were all back.
			switch missing := result.Clients - countClients(servers); {
			case missing > 0:
				result.Dropped = max(result.Dropped, missing)
				result.ReconnectMS = 0 // some are missing again, so forget an earlier recovery
				waitReason = fmt.Sprintf("%d clients have not reconnected", missing)
			case result.Dropped > 0 && result.ReconnectMS == 0:
				result.ReconnectMS = c.Now().Sub(began).Milliseconds()
			}

			// Record when the new configuration was loaded and all nodes were ready.
			if result.ReadyMS == 0 && index >= 0 && servers[index].ConfigLoadTime.After(serversBefore[indexBefore].ConfigLoadTime) {
				if err := reach.AllReady(recoveryCtx); err == nil {
					result.ReadyMS = c.Now().Sub(began).Milliseconds()
					result.LoadedAt = servers[index].ConfigLoadTime.UTC().Format(time.RFC3339Nano)
				} else if !nodes.IsDoneOrExpired(recoveryCtx) { // a check that was cut short would blame healthy nodes
					waitReason = err.Error()
				}
			}

			// Success: both have happened, and the nodes are still ready. A client that has exited never comes back, so
			// after reloadTimeout (15 s), missing clients are only noted.
			elapsed := c.Now().Sub(began)
			result.ClientsMissing = result.Dropped > 0 && result.ReconnectMS == 0
			if result.ReadyMS > 0 && elapsed > settleTime && (!result.ClientsMissing || elapsed > reloadTimeout) {
				if err = reach.AllReady(recoveryCtx); err == nil {
					return result, nil
				}
				if !nodes.IsDoneOrExpired(recoveryCtx) {
					waitReason = err.Error()
				}
			}
		}
		if stream.Pause(recoveryCtx, recoveryPollInterval) != nil {
			return result, cmp.Or(ctx.Err(), error(bus.E(bus.Unavailable, "the cluster has not recovered after %s: %s", recoveryTimeout, waitReason)))
		}
	}
}

// requestReload tells the server with the given ID to reload, and returns its VARZ from before and after.
func requestReload(ctx context.Context, nc *nats.Conn, serverID string) (before, after sys.Varz, err error) {
	ctx, cancel := context.WithTimeout(ctx, reloadTimeout)
	defer cancel()

	if before, err = sys.RequestVarz(ctx, nc, serverID); err != nil {
		return before, after, err
	}
	if err := sys.Reload(ctx, nc, serverID); err != nil {
		return before, after, err
	}
	after, err = sys.RequestVarz(ctx, nc, serverID)
	return before, after, err
}

// checkHarmfulReload returns an error if a reload has changed the node's cluster name or lowered its max_payload.
// nats-server applies both changes without a warning. A lower limit is taken to be intended if some server already had
// it. before lists all servers before the reload, and varz is from the node afterwards.
//
// These changes become visible only after the first node has reloaded. `config check --against` finds them earlier.
func checkHarmfulReload(before []sys.Server, node string, varz sys.Varz) error {
	lowestMaxPayload := 0
	for i, s := range before {
		if s.Name != node && s.Cluster != varz.Cluster.Name {
			return bus.E(bus.Conflict,
				"its cluster.name is %s now, and that of %s is %s, so the other servers will refuse routes from this node; change the name back",
				wording.Quote(varz.Cluster.Name), s.Name, wording.Quote(s.Cluster))
		}
		if i == 0 || s.MaxPayload < lowestMaxPayload {
			lowestMaxPayload = s.MaxPayload
		}
	}

	if varz.MaxPayload < lowestMaxPayload {
		return bus.E(bus.Conflict,
			"max_payload is %d now, not %d: the server will disconnect any client that sends a larger message; change it back, "+
				"or repeat the command to accept the lower limit",
			varz.MaxPayload, lowestMaxPayload)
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
