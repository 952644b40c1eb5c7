package local

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"
	"sync"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/lint"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// This file checks a node's nats-server configuration against the one that its server last loaded.

// loadedDir returns the directory with a copy of the configuration that a node's server last loaded.
func (c *Cluster) loadedDir(node string) string { return c.Path(node, "loaded") }

// saveLoadedConf copies a node's nats-server configuration to loadedDir. A failure is only logged, because a full disk
// must not keep the server from starting.
func (c *Cluster) saveLoadedConf(node string) {
	var files []remote.File
	etc := os.DirFS(c.Path(node, "etc"))
	err := fs.WalkDir(etc, "nats", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		if data, err := fs.ReadFile(etc, name); err == nil { // the server can't have loaded an unreadable file
			files = append(files, remote.File{Name: name, Mode: 0o600, Data: data})
		}
		return nil
	})
	if err == nil {
		_, err = remote.Install(files, c.loadedDir(node), false /* dryRun */)
	}
	if err != nil {
		c.detailf("cannot keep a copy of the configuration of %s: %v", node, err)
	}
}

// ensureLoadedConfs creates loadedDir for nodes that lack it because an earlier release started them. It assumes that
// their servers loaded the files on disk, so call it before regenerating those. It skips a cluster without
// profile.json, which hasn't finished its first start.
func (c *Cluster) ensureLoadedConfs() {
	for _, n := range c.LocalNodes() {
		if !localfile.Exists(c.loadedDir(n.Name)) && localfile.Exists(c.Path("profile.json")) {
			c.saveLoadedConf(n.Name)
		}
	}
}

// reviewServerConfs returns an error if a local server must not load its generated configuration, and prints any
// warnings about it. If the cluster doesn't work, it also returns the nodes on which the edit removes a critical finding.
func (c *Cluster) reviewServerConfs(ctx context.Context) (repaired []string, err error) {
	isHealthy := sync.OnceValue(func() bool { return c.probeAll(ctx) == nil })
	for _, n := range c.LocalNodes() {
		verdict, err := c.reviewServerConf(ctx, n.Name)
		if err != nil {
			return nil, err
		}
		if verdict.IsRepair && (verdict.WasBroken || !isHealthy()) {
			repaired = append(repaired, n.Name)
		}
	}
	return repaired, nil
}

// reviewServerConf returns an error if a node's server must not load the configuration on disk, and prints any warnings
// about it.
func (c *Cluster) reviewServerConf(ctx context.Context, node string) (lint.Verdict, error) {
	hasServer := c.findPrograms() == nil // without the binaries nothing can start, and local up reports that
	etc := c.Path(node, "etc")
	verdict := lint.Review(ctx, lint.Change{
		Dir: etc, Inventory: c.Inventory, Server: c.programs[NATSServer], Now: c.Now(),
		LoadedDir: c.loadedDir(node), SkipsServer: !hasServer, NATSConf: c.Path(nodeconf.CommonFile), Etc: etc,
	})
	if verdict.Rejection != nil {
		return verdict, bus.E(bus.Invalid, "nothing was started or stopped, because %w", verdict.Rejection).
			WithHint("%s", bus.ShellLiteral(verdict.Rejection.Hint))
	}

	for _, warning := range verdict.Warnings {
		c.WarnOnce(warning) // nats.conf is the same on all nodes
	}
	return verdict, nil
}

// checkServerConf returns an error if a node's server must not start with the configuration on disk. It is for the
// starts that generate no files.
func (c *Cluster) checkServerConf(ctx context.Context, node string) error {
	c.ensureLoadedConfs()
	_, err := c.reviewServerConf(ctx, node)
	return err
}

func (c *Cluster) localConfFile(node string) string { return c.Path(node, "etc", nodeconf.LocalConf) }

// serversWithEditedLocalConf returns the nodes whose running server hasn't loaded their current local.conf.
func (c *Cluster) serversWithEditedLocalConf() (names []string) {
	for _, n := range c.runningServers() {
		current, _ := os.ReadFile(c.localConfFile(n.Name)) // configure recreates a missing file without settings
		loaded, err := os.ReadFile(c.Path(n.Name, "loaded", nodeconf.LocalConf))
		if err == nil && !applied.AreSameSettings(string(current), string(loaded)) {
			names = append(names, n.Name)
		}
	}
	return names
}

// hasEditedLocalConf reports whether a node's server is running, and hasn't loaded its current local.conf.
func (c *Cluster) hasEditedLocalConf(node string) bool {
	return slices.Contains(c.serversWithEditedLocalConf(), node)
}

// CheckNoConfEdit returns an error if regenerating and reloading the configuration would load an edit of nats.conf or
// local.conf that no server has tried.
func (c *Cluster) CheckNoConfEdit() error {
	if len(c.lastGoodNATSConfsIfEdited()) > 0 {
		return bus.E(bus.Conflict, "nothing was changed, because the servers have not loaded your edit of %s yet", c.Path(nodeconf.CommonFile)).
			WithHint("undo the edit, or first apply it with: %s", c.WithDir("unibusctl local up"))
	}
	return c.checkNoLocalConfEdit()
}

// checkNoLocalConfEdit returns an error if a reload would load an edited local.conf. Commands that change the inventory
// reload all servers at once, so a bad file could stop them all.
func (c *Cluster) checkNoLocalConfEdit() error {
	edited := c.serversWithEditedLocalConf()
	if len(edited) == 0 {
		return nil
	}
	return bus.E(bus.Conflict, "nothing was changed, because the server of %s has not loaded your edit of %s yet", edited[0], c.localConfFile(edited[0])).
		WithHint("undo the edit, or first apply it with: %s", c.WithDir("unibusctl local up"))
}

// postponeLocalConfEdits selects the running servers that are restarted later, one at a time, for an edited local.conf.
// If all servers run, it leaves out unhealthy nodes, because the edit may be what repairs them.
func (c *Cluster) postponeLocalConfEdits(ctx context.Context) {
	c.natsConfEdit.localConfNodes = c.serversWithEditedLocalConf()
	if len(c.runningServers()) < len(c.LocalNodes()) {
		return
	}

	for _, n := range c.LocalNodes() {
		if i := slices.Index(c.natsConfEdit.localConfNodes, n.Name); i >= 0 && c.probe(ctx, n, Membership) != nil {
			c.natsConfEdit.localConfNodes = slices.Delete(c.natsConfEdit.localConfNodes, i, i+1)
		}
	}
}

// localConfFailure returns the error for a node that has failed with cause after it loaded an edited local.conf.
func (c *Cluster) localConfFailure(node string, cause error) error {
	if errors.Is(cause, context.Canceled) {
		return cause
	}
	return bus.E(bus.Invalid, "the edited local.conf failed on %s: %w", node, cause).
		WithHint("correct %s and any other node's file with the same edit, and run the command again", c.localConfFile(node))
}
