package local

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/stream"
	"unibus.internal/bus/sys"
	"unibus.internal/cli/unibusctl/nodeconf"
	"unibus.internal/cli/unibusctl/nodes"
	"unibus.internal/cli/unibusctl/rollout"
	"unibus.internal/cli/unibusctl/term"
)

// AddShare declares a share between two accounts, and returns when every running server has it. It closes no connection.
func (c *Cluster) AddShare(ctx context.Context, s bus.AppShare) (isNew bool, err error) {
	err = c.changeDeclarations(ctx, func(d *declarations) error {
		if isNew = !slices.Contains(d.shares, s); !isNew {
			return nil
		}
		for _, side := range []bus.AppAccount{s.From, s.To} {
			if _, exists := c.inventory.Account(side); !exists {
				return bus.E(bus.NotFound, "there is no account %s in %s", side, c.inventory.Path).
					WithHint("%s", c.withDir(bus.Command("unibusctl local account add %s", side)))
			}
		}
		if err := s.ValidateAmong(d.shares, c.inventory.AccountNames()); err != nil {
			return err
		}
		if err := c.confirmIndirectShares(d.shares, []bus.AppShare{s}); err != nil {
			return err
		}
		d.shares = append(d.shares, s)
		return nil
	})
	if err != nil {
		return false, err
	}
	reach := c.opsReach()
	reach.SysSeed = c.seedFile("sys")
	var running []string
	for _, n := range c.runningServers() {
		running = append(running, n.Name)
	}
	rollout.WarnOfDeletions(ctx, c.Console, reach, running, []bus.AppShare{s})
	return isNew, nil
}

// confirmIndirectShares asks before shares are added that connect two accounts which none of them names together.
func (c *Cluster) confirmIndirectShares(present, added []bus.AppShare) error {
	if !nodes.WarnOfIndirectShares(c.Console, present, added) {
		return nil
	}
	return c.Confirm("let a third account read these requests?")
}

// warnOfEditedShares names the indirect shares that arise from rows which were written into the inventory by hand.
func (c *Cluster) warnOfEditedShares() {
	added := c.addedShares()
	nodes.WarnOfIndirectShares(c.Console, nodes.SharesNotIn(added, c.inventory.Shares), added)
}

// RemoveShare removes a share, and returns when no server has it. If s.As is empty, s matches the share under
// any name in the importer.
func (c *Cluster) RemoveShare(ctx context.Context, s bus.AppShare) error {
	isMeant := func(other bus.AppShare) bool {
		if s.As == "" {
			other.As = ""
		}
		return other == s
	}
	return c.changeDeclarations(ctx, func(d *declarations) error {
		if !slices.ContainsFunc(d.shares, isMeant) {
			// An interrupted run may have changed the inventory, and not yet the servers.
			servers, err := c.readServerMetadata(ctx)
			if err != nil {
				return err
			}
			if !slices.ContainsFunc(servers, func(m map[string]string) bool { return slices.ContainsFunc(sys.AppSharesIn(m), isMeant) }) {
				return bus.E(bus.NotFound, "there is no share %q", s).WithHint("unibusctl account show %s", s.From)
			}
		}
		d.shares = slices.DeleteFunc(d.shares, isMeant)
		return c.Confirm(fmt.Sprintf("end the share %q?", s))
	})
}

// checkNoShares returns an error if an account that is to be removed has a share.
func (c *Cluster) checkNoShares(name bus.AppAccount) error {
	for _, s := range c.inventory.Shares {
		if s.Involves(name) {
			return bus.E(bus.Conflict, "account %s cannot be removed while it has the share %q", name, s).
				WithHint("%s", c.withDir(bus.Command("unibusctl local share remove %s %s %s %s", s.From, s.To, "--"+string(s.Kind), s.Name())))
		}
	}
	return nil
}

var shareSettingPattern = regexp.MustCompile(`(^|\s)(export\s+)?SHARE_[0-9]+=("[^"]*"|'[^']*'|\S*)`)

// withShares returns the text of an inventory with other shares.
func withShares(text []byte, shares []bus.AppShare) []byte {
	next := bytes.NewBuffer(withoutSettings(text, shareSettingPattern))
	for i, s := range shares {
		fmt.Fprintf(next, "SHARE_%d=%q\n", i+1, s)
	}
	return next.Bytes()
}

func (c *Cluster) runningServers() []nodes.Node {
	return slices.DeleteFunc(c.localNodes(), func(n nodes.Node) bool { return !c.isRunning(n.Name, natsServer) })
}

// readServerMetadata returns the metadata of each running server.
func (c *Cluster) readServerMetadata(ctx context.Context) (all []map[string]string, err error) {
	ctx, cancel := context.WithTimeout(ctx, reloadTimeout)
	defer cancel()
	for _, n := range c.runningServers() {
		monitor, err := monitorOf(n)
		if err != nil {
			return nil, err
		}
		varz, err := monitor.Varz(ctx)
		if err != nil {
			return nil, bus.E(bus.Unavailable, "the server of %s does not list its accounts and shares: %w", n.Name, err).
				WithHint("%s", c.withDir("unibusctl local status"))
		}
		all = append(all, varz.Metadata)
	}
	return all, nil
}

// addedShares returns the shares of the inventory that the rendered configuration lacks.
func (c *Cluster) addedShares() []bus.AppShare {
	if c.inventory == nil || len(c.localNodes()) == 0 {
		return nil
	}
	text, _ := os.ReadFile(c.path(c.localNodes()[0].Name, "etc", nodeconf.NodeConf)) // missing before the first start
	return nodes.SharesNotIn(nodeconf.DeclaredShares(text), c.inventory.Shares)
}

// checkShareOrder returns an error if a reload would bring a share together with its account.
func (c *Cluster) checkShareOrder(ctx context.Context) error {
	added := c.addedShares()
	if len(added) == 0 {
		return nil
	}
	servers, err := c.readServerMetadata(ctx)
	if err != nil {
		return err
	}
	err = nodes.CheckShareOrder(added, func(name bus.AppAccount) bool {
		return !slices.ContainsFunc(servers, func(metadata map[string]string) bool {
			_, has := sys.AppAccountsIn(metadata)[name]
			return !has
		})
	})
	if err != nil {
		return bus.E(bus.Conflict, "%w", err).WithHint("%s, which restarts the servers with the whole inventory", c.withDir("unibusctl local up"))
	}
	return nil
}

// checkShareLevel returns an error if the inventory adds a share to a cluster whose level does not support shares.
func (c *Cluster) checkShareLevel(ctx context.Context) error {
	hasNeverRun := !term.Exists(c.path(stateFile))
	if hasNeverRun || len(c.addedShares()) == 0 || c.storedLevel() >= stream.Level10 {
		return nil
	}
	if len(c.runningServers()) > len(c.inventory.Nodes)/2 {
		return rollout.CheckLiveShareLevel(ctx, c.Live, c.opsReach())
	}
	return bus.E(bus.Conflict, "shares between accounts need level %d, and the stopped cluster is not known to have it", stream.Level10).
		WithHint("without SHARE rows: %s; then unibusctl cluster rollout finish", c.withDir("unibusctl local up"))
}

// storedLevel returns the highest level of the cluster that the store check of a node has noted, or 0.
func (c *Cluster) storedLevel() (highest stream.Level) {
	for _, n := range c.localNodes() {
		text, _ := os.ReadFile(filepath.Join(c.storeDir(n.Name), "jetstream", "_unibus", "level")) // releases before level 10 write none
		level, _ := strconv.Atoi(strings.TrimSpace(string(text)))
		highest = max(highest, stream.Level(level))
	}
	return highest
}

// checkSharesMove returns an error unless the machines have the same shares as the local cluster. Nodes of both run side by side
// during the move.
func checkSharesMove(current, target *nodes.Inventory) error {
	if lacking := nodes.SharesNotIn(target.Shares, current.Shares); len(lacking) > 0 {
		return bus.E(bus.Invalid, "%s lacks the share %q", target.Path, lacking[0]).
			WithHint("copy the lines that begin with SHARE from %s", current.Path)
	}
	if added := nodes.SharesNotIn(current.Shares, target.Shares); len(added) > 0 {
		return bus.E(bus.Invalid, "%s has the share %q, which the local cluster lacks", target.Path, added[0]).
			WithHint("add it before the move with unibusctl local share add, or after it")
	}
	return nil
}
