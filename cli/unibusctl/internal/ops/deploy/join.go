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

// This file gives a machine that joins a running cluster its certificates and programs.

// findJoining marks the machines that are to become nodes, and issues certificates for them and for nodes with new addresses.
// These stay out of the operator's directory until SaveFiles, because those for a change that is refused would not fit the inventory.
func (d *deployment) findJoining(dir pki.Dir) error {
	if !d.isApply || !slices.ContainsFunc(d.selected, func(h *host) bool { return h.isDeployed() }) {
		return nil
	}
	changesNodes := d.lacksRecordedNode()
	for _, h := range d.reached() {
		h.isJoining = !h.isDeployed() || h.join.Replaces != "" || h.Name == d.options.Successor
		h.hasNewNames = dir.HasOtherNames(h.Node, pki.APILeaf) // unlike the server certificate, it lists no other node
		changesNodes = changesNodes || h.isJoining || h.hasNewNames || dir.HasOtherNames(h.Node, pki.ServerLeaf)
	}
	if !changesNodes {
		return nil
	}
	d.draftPKI = pki.Dir(filepath.Join(d.workDir, "_pki")) // no node has this name
	return dir.Draft(pki.Issuer{Now: d.Now(), Rand: rand.Reader}, d.inventory, d.draftPKI)
}

// lacksRecordedNode reports whether a row was removed. The certificates of the others may still name that node.
func (d *deployment) lacksRecordedNode() bool {
	return d.record != nil && slices.ContainsFunc(recordedHosts(d.record, remote.Access{}), func(h *remote.Host) bool {
		_, err := d.inventory.Node(h.Name)
		return err != nil
	})
}

// isEmpty reports whether no node runs on the machine yet, whatever files it has.
func (h *host) isEmpty() bool { return !h.isDeployed() || (h.isJoining && !h.join.HasStore) }

// SaveFiles writes the inventory and the certificates into the operator's directory, if the nodes change.
func (s *Staging) SaveFiles() error {
	if s.draftPKI == "" {
		return nil
	}
	if s.options.Draft != nil {
		if err := s.options.Draft.Save(); err != nil {
			return err
		}
	}
	return pki.Dir(s.sources.PKI).Accept(s.inventory, s.draftPKI)
}

// ClusterPrograms are the programs and units that the nodes have.
type ClusterPrograms struct {
	from  *remote.Host
	files []remote.ListedFile
}

// FindPrograms returns the programs and units of the other nodes, for one that joins.
func (s *Staging) FindPrograms(ctx context.Context, joining *remote.Machine) (ClusterPrograms, error) {
	var found ClusterPrograms
	lists := map[string][]remote.ListedFile{}
	for _, h := range s.reached() {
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
		lists[h.Name] = list
		found.from = h.Host
	}
	var err error
	found.files, err = agreedPrograms(lists)
	return found, err
}

// programPatterns returns patterns for the paths of all programs and units on a node.
func programPatterns() []string {
	patterns := slices.Sorted(maps.Values(programPaths))
	for _, u := range unitFiles {
		pattern := path.Base(u.pattern)
		if !strings.Contains(u.dir, "unibus") { // this directory is shared with other packages
			pattern = strings.Replace(pattern, "*", "unibus*", 1)
		}
		patterns = append(patterns, path.Join(u.dir, pattern))
	}
	return patterns
}

// agreedPrograms returns the files that every node lists. They must be the same on at least two, so that a node which somebody
// has broken into cannot hand its programs to a new one.
func agreedPrograms(lists map[string][]remote.ListedFile) ([]remote.ListedFile, error) {
	const hint = "to install this release's binaries on all nodes, repeat the command with --programs"
	names := slices.Sorted(maps.Keys(lists))
	if len(names) < 2 {
		return nil, bus.E(bus.Unavailable, "cannot tell which binaries the cluster runs, because fewer than two nodes reported them").WithHint("check that you can log in to " +
			"the other nodes over ssh")
	}
	agreed := slices.Clone(lists[names[0]])
	for _, name := range names[1:] {
		for _, f := range lists[name] {
			differs := func(other remote.ListedFile) bool { return other.Path == f.Path && other != f }
			if slices.ContainsFunc(agreed, differs) {
				return nil, bus.E(bus.Conflict, "nodes %s and %s have different versions of %s, "+
					"so it isn't clear which version to install on the new node",
					names[0], name, f.Path).WithHint(hint)
			}
		}
		// A package has more units than a stage installs.
		agreed = slices.DeleteFunc(agreed, func(f remote.ListedFile) bool { return !slices.Contains(lists[name], f) })
	}
	for _, program := range slices.Sorted(maps.Values(programPaths)) {
		if !slices.ContainsFunc(agreed, func(f remote.ListedFile) bool { return f.Path == program }) {
			return nil, bus.E(bus.Conflict, "cannot copy the cluster's binaries to the new node: not every node has %s", program).WithHint(hint)
		}
	}
	return agreed, nil
}

// CopyPrograms installs those of the programs that a machine lacks. They pass through this machine, because no node can log in to
// another.
func (s *Staging) CopyPrograms(ctx context.Context, lock remote.Lock, programs ClusterPrograms, to *remote.Host) error {
	present, err := to.ListFiles(ctx, programPatterns())
	if err != nil {
		return err
	}
	missing := slices.DeleteFunc(slices.Clone(programs.files), func(f remote.ListedFile) bool { return slices.Contains(present, f) })
	if len(missing) == 0 {
		return nil
	}
	s.Infof("%s: copying the binaries from %s", to.Name, programs.from.Name)
	files, err := programs.from.Download(ctx, missing)
	if err != nil {
		return err
	}
	for i, f := range files {
		files[i].Mode = 0o644
		if programPaths[path.Base(f.Name)] == f.Name {
			files[i].Mode = 0o755
		}
	}
	probe, err := to.Probe(ctx, files)
	if err != nil {
		return err
	}
	if err := to.CheckDeployable(probe); err != nil {
		return err
	}
	if err := lock.On(to).Send(ctx, probe.Changes); err != nil {
		return err
	}
	_, err = lock.On(to).InstallChanges(ctx, "place", probe.Changes, remote.BackupID(s.Now()))
	return err
}
