package deploy

import (
	"context"
	"crypto/rand"
	"maps"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/pki"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// This file provides a host that joins a running cluster with its certificates and binaries.

// prepareNodeChanges handles a `cluster apply` that adds, removes or replaces nodes, or changes their addresses. It
// marks the affected hosts, and issues certificates for the new set of nodes.
//
// The certificates go into a temporary directory, d.pendingPKI, rather than the operator's (dir). If the change is
// rejected, they wouldn't match the inventory.
func (d *deployment) prepareNodeChanges(dir pki.Dir) error {
	// Only "cluster apply" adds nodes, and only to a cluster that already has a deployed node.
	if !d.isApply || !slices.ContainsFunc(d.selected, func(h *host) bool { return h.isDeployed() }) {
		return nil
	}

	needsNewCerts := d.wasNodeRemoved()
	for _, h := range d.reachableNodes() {
		// A host joins if it has no node yet, if an interrupted run has marked it as a replacement (join.Replaces), or
		// if this run names it as one (Successor).
		h.isJoining = !h.isDeployed() || h.join.Replaces != "" || h.Name == d.options.Successor

		// A node's API certificate lists only its own addresses, so a mismatch there means that those have changed.
		h.hasNewAddresses = dir.HasOtherNames(h.Node, pki.APILeaf)

		// Its server certificate may list other nodes too. A mismatch there needs new certificates, but says nothing
		// about this node.
		needsNewCerts = needsNewCerts || h.isJoining || h.hasNewAddresses || dir.HasOtherNames(h.Node, pki.ServerLeaf)
	}
	if !needsNewCerts {
		return nil
	}

	d.pendingPKI = pki.Dir(filepath.Join(d.workDir, "_pki")) // can't collide with a node's directory
	return dir.Draft(pki.Issuer{Now: d.Now(), Rand: rand.Reader}, d.inventory, d.pendingPKI)
}

// wasNodeRemoved reports whether a node was removed from the inventory since the last recorded change. The other
// nodes' certificates may still list its name.
func (d *deployment) wasNodeRemoved() bool {
	return d.record != nil && slices.ContainsFunc(recordedHosts(d.record, remote.Access{}), func(h *remote.Host) bool {
		_, err := d.inventory.Node(h.Name)
		return err != nil
	})
}

// isEmpty reports whether no node runs on the host yet, whatever files it has.
func (h *host) isEmpty() bool { return !h.isDeployed() || (h.isJoining && !h.join.HasStore) }

// SaveFiles writes the edited inventory and the newly issued certificates to the operator's directory. It does nothing
// unless the run changes the set of nodes or their addresses.
func (s *Staging) SaveFiles() error {
	if s.pendingPKI == "" { // no certificates were issued, so the nodes and addresses are unchanged
		return nil
	}
	if s.options.Draft != nil {
		if err := s.options.Draft.Save(); err != nil {
			return err
		}
	}
	return pki.Dir(s.sources.PKI).Accept(s.inventory, s.pendingPKI)
}

// ClusterPrograms lists the binaries and systemd units that the cluster's nodes have, and a node to copy them from.
type ClusterPrograms struct {
	from  *remote.Host
	files []remote.ListedFile
}

// FindPrograms lists the binaries and systemd units that the existing nodes have in common, so that they can be copied
// to the joining host. It fails if that host has a different CPU architecture, or if the nodes disagree.
func (s *Staging) FindPrograms(ctx context.Context, joining *remote.Machine) (ClusterPrograms, error) {
	var found ClusterPrograms
	filesByNode := map[string][]remote.ListedFile{}
	for _, h := range s.reachableNodes() {
		if h.isJoining {
			continue
		}
		if h.probe.Arch != joining.Arch {
			return found, bus.E(bus.Conflict, "all nodes need the same CPU architecture: %s has the architecture %s, but %s has %s",
				joining.Host.SSH, joining.Arch, h.Name, h.probe.Arch).
				WithHint("choose a host with the same CPU architecture as the other nodes")
		}

		list, err := h.ListFiles(ctx, programPatterns())
		if err != nil {
			return found, err
		}
		filesByNode[h.Name] = list
		found.from = h.Host
	}

	var err error
	found.files, err = agreedPrograms(filesByNode)
	return found, err
}

// programPatterns returns glob patterns for the paths of all unibus binaries and systemd files on a node.
func programPatterns() []string {
	patterns := slices.Sorted(maps.Values(programPaths))
	for _, u := range unitFileKinds {
		pattern := path.Base(u.pattern)
		if !strings.Contains(u.dir, "unibus") { // this directory is shared with other packages
			pattern = strings.Replace(pattern, "*", "unibus*", 1)
		}
		patterns = append(patterns, path.Join(u.dir, pattern))
	}
	return patterns
}

// agreedPrograms returns the binaries and systemd files that every node in filesByNode has. At least two nodes must
// report them, and their versions must match, so that a compromised node can't pass its binaries to a new one.
func agreedPrograms(filesByNode map[string][]remote.ListedFile) ([]remote.ListedFile, error) {
	const hint = "to install this release's binaries on all nodes, repeat the command with --programs"
	nodeNames := slices.Sorted(maps.Keys(filesByNode))
	if len(nodeNames) < 2 {
		return nil, bus.E(bus.Unavailable, "cannot tell which binaries the cluster runs, because fewer than two nodes reported them").WithHint("check that you can log in to " +
			"the other nodes over ssh")
	}

	agreed := slices.Clone(filesByNode[nodeNames[0]])
	for _, name := range nodeNames[1:] {
		for _, f := range filesByNode[name] {
			differs := func(other remote.ListedFile) bool { return other.Path == f.Path && other != f }
			if slices.ContainsFunc(agreed, differs) {
				return nil, bus.E(bus.Conflict, "nodes %s and %s have different versions of %s, "+
					"so it isn't clear which version to install on the new node",
					nodeNames[0], name, f.Path).WithHint(hint)
			}
		}
		// Drop the files that this node lacks. A package has more units than a deployment installs.
		agreed = slices.DeleteFunc(agreed, func(f remote.ListedFile) bool { return !slices.Contains(filesByNode[name], f) })
	}

	for _, program := range slices.Sorted(maps.Values(programPaths)) {
		if !slices.ContainsFunc(agreed, func(f remote.ListedFile) bool { return f.Path == program }) {
			return nil, bus.E(bus.Conflict, "cannot copy the cluster's binaries to the new node: not every node has %s", program).WithHint(hint)
		}
	}
	return agreed, nil
}

// CopyPrograms installs the cluster's binaries and systemd units on the host target, if it lacks them. The files pass
// through the operator's computer, because nodes can't log in to each other.
func (s *Staging) CopyPrograms(ctx context.Context, lock remote.Lock, programs ClusterPrograms, target *remote.Host) error {
	present, err := target.ListFiles(ctx, programPatterns())
	if err != nil {
		return err
	}
	missing := slices.DeleteFunc(slices.Clone(programs.files), func(f remote.ListedFile) bool { return slices.Contains(present, f) })
	if len(missing) == 0 {
		return nil
	}

	s.Infof("%s: copying the binaries from %s", target.Name, programs.from.Name)
	files, err := programs.from.Download(ctx, missing)
	if err != nil {
		return err
	}
	for i, f := range files {
		files[i].Mode = 0o644
		if programPaths[path.Base(f.Name)] == f.Name { // a binary
			files[i].Mode = 0o755
		}
	}

	probe, err := target.Probe(ctx, files)
	if err != nil {
		return err
	}
	if err := target.CheckDeployable(probe); err != nil {
		return err
	}

	if err := lock.On(target).Send(ctx, probe.Changes); err != nil {
		return err
	}
	_, err = lock.On(target).InstallChanges(ctx, "place", probe.Changes, remote.BackupID(s.Now())) // "place" is the mode for ordinary files
	return err
}
