package rollout

import (
	"cmp"
	"context"
	"errors"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/sys"
	"unibus.internal/internal/wording"
)

// reloadStaged reloads a server with files that the plan didn't install. What the reload has changed is known only
// afterwards, so it compares the cluster with how it was before.
func (r *Rollout) reloadStaged(ctx context.Context, s Step, load *serverLoad) error {
	before, err := r.observe(ctx, load.host)
	if err != nil {
		return err
	}
	if !s.loadsUnseenFiles {
		if err := r.checkReloadOn(ctx, load.host, before.accounts); err != nil {
			return err
		}
	}

	clients := r.watchClients(ctx, s.Node, before.servers)
	defer clients.stop()
	loadErr := r.loadByReload(ctx, s, load)
	varz, err := r.varzOf(ctx, load.host)
	if err != nil {
		return cmp.Or(loadErr, err)
	}

	// These checks apply even after a failure, which they may explain.
	linksErr := closeLinksSince(ctx, r.Console, r.Reach, before.varz, varz)
	if _, isRolledBack := errors.AsType[*RolledBack](loadErr); isRolledBack {
		return errors.Join(loadErr, linksErr)
	}
	if err := cmp.Or(linksErr, checkHarmfulReload(before.servers, s.Node, varz), loadErr); err != nil {
		return err
	}

	if err := r.waitAfterReload(ctx, load); err != nil {
		return err
	}
	r.reloaded = clients.waitForReturn(ctx, load.servingSince)
	return r.checkAccountsSince(ctx, s, before.accounts)
}

// waitAfterReload waits for the preset's gate after a node has reloaded.
func (r *Rollout) waitAfterReload(ctx context.Context, load *serverLoad) error {
	if r.facts.preset.gate != allHealthy {
		return pollUntilOK(ctx, recoveryTimeout, r.Reach.AllReady)
	}
	if err := r.waitUntilHealthyAfter(ctx, load); err != nil {
		return err
	}
	return r.checkCertificatesLoaded(ctx, load.host) // the configuration's digest doesn't cover them
}

// observation is what the servers report before a reload.
type observation struct {
	varz     sys.Varz // of the server that reloads
	servers  []sys.Server
	accounts bus.AppAccountList
}

func (r *Rollout) observe(ctx context.Context, h *remote.Host) (o observation, err error) {
	if o.varz, err = r.varzOf(ctx, h); err != nil {
		return o, err
	}
	if o.servers, err = listServers(ctx, r.Reach, len(r.facts.Nodes)); err != nil {
		return o, err
	}
	o.accounts, err = r.SurveyAccounts(ctx)
	return o, err
}

// checkAccountsSince reports what a step's reload has done to the server's accounts and shares. If its files couldn't be
// checked beforehand, a removed or reused account shows only now. It is then an error, so that no other node follows.
func (r *Rollout) checkAccountsSince(ctx context.Context, s Step, before bus.AppAccountList) error {
	after, err := r.SurveyAccounts(ctx)
	warnOfLateAccounts(r.Console, s.Node, before, after)
	if !s.loadsUnseenFiles { // the survey was needed only for the warning
		return nil
	}
	if err != nil {
		return err
	}

	inventory.WarnOfIndirectShares(r.Console, sharesAnywhere(before), sharesOn(after, s.Node))
	WarnOfDeletions(ctx, r.Console, r.Reach, r.NodeNames(), inventory.SharesNotIn(sharesAnywhere(before), sharesOn(after, s.Node)))
	if err := cmp.Or(checkNoAccountLost(s.Node, before, after), checkLoadedShares(s.Node, before, after)); err != nil {
		return err
	}
	return checkLoadedAccounts(ctx, r.Live, r.Reach, before, after)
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
