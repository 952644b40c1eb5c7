package local

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/lint"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// workingConfFile is the last nats.conf with which a node was healthy. It is in the node's directory.
const workingConfFile = "working-nats.conf"

// ServerConfs checks the servers' configuration, and keeps the copies of what each has loaded.
type ServerConfs struct{ cluster *Cluster }

// ServerConfs returns the cluster's ServerConfs.
func (c *Cluster) ServerConfs() ServerConfs { return ServerConfs{c} }

// LoadedDir returns the directory with a copy of the configuration that a node's server last loaded.
func (s ServerConfs) LoadedDir(node string) string { return s.cluster.Path(node, "loaded") }

// saveLoadedConf copies a node's nats-server configuration to LoadedDir. A failure is only logged, because a full disk
// must not keep the server from starting.
func (s ServerConfs) saveLoadedConf(node string) {
	err := copyTree(s.cluster.Path(node, "etc"), "nats", s.LoadedDir(node))
	if err != nil {
		s.cluster.Detailf("cannot keep a copy of the configuration of %s: %v", node, err)
	}
}

// ensureLoadedConfs creates LoadedDir for nodes that lack it because an earlier release started them. It assumes that
// their servers loaded the files on disk, so call it before regenerating those. It skips a cluster without
// profile.json, which hasn't finished its first start.
func (s ServerConfs) ensureLoadedConfs() {
	for _, n := range s.cluster.LocalNodes() {
		if !localfile.Exists(s.LoadedDir(n.Name)) && localfile.Exists(s.cluster.Path("profile.json")) {
			s.saveLoadedConf(n.Name)
		}
	}
}

// checkServerConf returns an error if a node's server must not start with the configuration on disk. It is for the
// starts that generate no files.
func (s ServerConfs) checkServerConf(ctx context.Context, node string) error {
	s.ensureLoadedConfs()
	_, err := s.reviewServerConf(ctx, node, s.cluster.Path(node, "etc"))
	return err
}

func (s ServerConfs) localConfFile(node string) string {
	return s.cluster.Path(node, "etc", nodeconf.LocalConf)
}

// serversWithEditedLocalConf returns the nodes whose running server hasn't loaded their current local.conf.
func (s ServerConfs) serversWithEditedLocalConf() (names []string) {
	for _, n := range s.cluster.RunningServers() {
		current, _ := os.ReadFile(s.localConfFile(n.Name)) // Install recreates a missing file without settings
		loaded, err := os.ReadFile(s.cluster.Path(n.Name, "loaded", nodeconf.LocalConf))
		if err == nil && !applied.AreSameSettings(string(current), string(loaded)) {
			names = append(names, n.Name)
		}
	}
	return names
}

// HasEditedLocalConf reports whether a node's server is running, and hasn't loaded its current local.conf.
func (s ServerConfs) HasEditedLocalConf(node string) bool {
	return slices.Contains(s.serversWithEditedLocalConf(), node)
}

// CheckNoConfEdit returns an error if regenerating and reloading the configuration would load an edit of nats.conf or
// local.conf that no server has tried.
func (s ServerConfs) CheckNoConfEdit() error {
	if len(s.LastGoodNATSConfsIfEdited()) > 0 {
		return bus.E(bus.Conflict, "nothing was changed, because the servers have not loaded your edit of %s yet", s.cluster.Path(nodeconf.CommonFile)).
			WithHint("undo the edit, or first apply it with: %s", s.cluster.WithDir("unibusctl local up"))
	}
	return s.CheckNoLocalConfEdit()
}

// CheckNoLocalConfEdit returns an error if a reload would load an edited local.conf, which only `local up`
// and `local restart` may do.
func (s ServerConfs) CheckNoLocalConfEdit() error {
	edited := s.serversWithEditedLocalConf()
	if len(edited) == 0 {
		return nil
	}
	return bus.E(bus.Conflict, "nothing was changed, because the server of %s has not loaded your edit of %s yet", edited[0], s.localConfFile(edited[0])).
		WithHint("undo the edit, or first apply it with: %s", s.cluster.WithDir("unibusctl local up"))
}

// LastGoodNATSConfsIfEdited returns, by node name, the last nats.conf with which a node was healthy, for each node where
// that differs from the operator's current nats.conf.
func (s ServerConfs) LastGoodNATSConfsIfEdited() map[string]*string {
	wanted, _ := userfile.ReadText(s.cluster.Path(nodeconf.CommonFile)) // the file is optional, and Generate reports other errors
	outdated := map[string]*string{}
	for _, n := range s.cluster.LocalNodes() {
		if working, err := os.ReadFile(s.cluster.Path(n.Name, workingConfFile)); err == nil && !applied.AreSameSettings(string(working), string(wanted)) {
			outdated[n.Name] = new(string(working))
		}
	}
	return outdated
}

// SaveWorkingConf records the nats.conf in a node's generated configuration as the last one with which the node was
// healthy.
func (s ServerConfs) SaveWorkingConf(node string) error {
	rendered, err := os.ReadFile(s.cluster.Path(node, "etc", nodeconf.CommonConf))
	if err != nil {
		return err
	}

	text := nodeconf.CommonText(rendered)
	if saved, err := os.ReadFile(s.cluster.Path(node, workingConfFile)); err == nil && string(saved) == text {
		return nil
	}
	return localfile.Replace(s.cluster.Path(node, workingConfFile), []byte(text), 0o600)
}

// ensureLastGoodNATSConfs records the current nats.conf as working for each running server that has no such record,
// because an earlier release started it. It skips a cluster that hasn't finished its first start, which has no
// profile.json yet.
func (s ServerConfs) ensureLastGoodNATSConfs() (err error) {
	for _, n := range s.cluster.RunningServers() {
		if !localfile.Exists(s.cluster.Path(n.Name, workingConfFile)) && localfile.Exists(s.cluster.Path("profile.json")) {
			err = errors.Join(err, s.SaveWorkingConf(n.Name))
		}
	}
	return err
}

// EnsureConfCopies creates the copies of the loaded configuration and of the working nats.conf that an earlier release
// didn't make. Call it before installing files.
func (s ServerConfs) EnsureConfCopies() error {
	s.ensureLoadedConfs()
	return s.ensureLastGoodNATSConfs()
}

// copyTree copies the directory root, which is relative to from, to the same place under to. It follows symbolic links
// to files.
func copyTree(from, root, to string) error {
	var files []remote.File
	source := os.DirFS(from)
	err := fs.WalkDir(source, root, func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		if data, err := fs.ReadFile(source, name); err == nil { // the server can't load an unreadable file either
			files = append(files, remote.File{Name: name, Mode: 0o600, Data: data})
		}
		return nil
	})
	if err != nil {
		return err
	}
	_, err = remote.Install(files, to)
	return err
}

// WithStaged calls use with a directory that looks as the node's etc would after installing files. It doesn't change
// etc.
func (d *Directory) WithStaged(node string, files []remote.File, use func(dir string) error) error {
	etc := d.Path(node, "etc")
	changes, err := remote.PlanInstall(files, etc)
	if err != nil {
		return err
	}
	if len(changes) == 0 { // write nothing, so that a cluster can start on a full disk
		return use(etc)
	}

	// The copy is beside etc, so that a relative include of a file outside it still works.
	staged := d.Path(node, "staged")
	if err := os.RemoveAll(staged); err != nil { // an interrupted command may have left it
		return err
	}
	defer os.RemoveAll(staged) //nolint:errcheck // the next command removes it
	if localfile.Exists(etc) {
		if err := copyTree(etc, ".", staged); err != nil {
			return err
		}
	}
	if _, err := remote.Install(files, staged); err != nil {
		return err
	}
	return use(staged)
}

// ReviewFiles returns an error if a node's server must not load files, and prints any warnings about them. The caller
// must hold the cluster's lock.
func (s ServerConfs) ReviewFiles(ctx context.Context, node string, files []remote.File) (verdict lint.Verdict, err error) {
	err = s.cluster.WithStaged(node, files, func(dir string) error {
		verdict, err = s.reviewServerConf(ctx, node, dir)
		return err
	})
	return verdict, err
}

// reviewServerConf returns an error if a node's server must not load the configuration in dir, and prints any warnings
// about it.
func (s ServerConfs) reviewServerConf(ctx context.Context, node, dir string) (lint.Verdict, error) {
	hasServer := s.cluster.FindPrograms() == nil // without the binaries nothing can start, and local up reports that
	verdict := lint.Review(ctx, lint.Change{
		Dir: dir, Inventory: s.cluster.Inventory, Server: s.cluster.programs[NATSServer], Now: s.cluster.Now(),
		LoadedDir: s.LoadedDir(node), SkipsServer: !hasServer, NATSConf: s.cluster.Path(nodeconf.CommonFile), Etc: s.cluster.Path(node, "etc"),
	})
	if verdict.Rejection != nil {
		return verdict, bus.E(bus.Invalid, "nothing was started or stopped, because %w", verdict.Rejection).
			WithHint("%s", bus.ShellLiteral(verdict.Rejection.Hint))
	}

	for _, warning := range verdict.Warnings {
		s.cluster.WarnOnce(warning) // nats.conf is the same on all nodes
	}
	return verdict, nil
}
