package deploy

import (
	"context"
	"encoding/base64"
	"fmt"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/applied"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/lint"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/sys"
)

// ServerConf is the nats-server configuration on a node's disk, compared with what its server has loaded. Every command
// that loads files over ssh checks it first.
type ServerConf struct {
	IsLocalConfEdited bool // local.conf, or a file that it includes, has changed since the server loaded it

	host           *remote.Host
	onDisk         map[string][]byte // by name
	loadedNATSConf []byte            // the nodeconf.CommonConf that the server runs with
}

// ReadServerConf reads a node's nats-server configuration. running is its server's VARZ. If that is unknown and
// therefore empty, the files on disk count as loaded.
func ReadServerConf(ctx context.Context, h *remote.Host, running sys.Varz) (*ServerConf, error) {
	// The generated files contain their own digest, which the server reports in its metadata. If they were replaced
	// since it loaded them, the node finds the loaded ones in its backups.
	generatedDigest := running.Metadata[sys.ConfigDigestKey]
	output, err := h.Run(ctx, "settings_files", generatedDigest)
	if err != nil {
		return nil, err
	}
	s := &ServerConf{host: h, onDisk: parseFiles(output.All("disk"))}
	replaced := parseFiles(output.All("replaced"))
	loaded := maps.Clone(s.onDisk)
	maps.Copy(loaded, replaced)
	s.loadedNATSConf = loaded[nodeconf.CommonConf]
	if running.ConfigDigest == "" {
		return s, nil
	}

	// The node keeps no copy of the local.conf that was loaded. But if that file is unchanged, then together with the
	// loaded generated files it produces the digest that the server reports.
	scriptArgs := []string{"trial"}
	for name, data := range replaced {
		scriptArgs = append(scriptArgs, name, base64.StdEncoding.EncodeToString(data))
	}
	if output, err = h.Run(ctx, scriptArgs...); err != nil || "sha256:"+output.Get("config") == running.ConfigDigest {
		return s, err
	}

	// The generated files may explain the difference, if their backup is gone or they were edited by hand. In that case,
	// suspect local.conf only if it has settings.
	areGeneratedFilesKnown := generatedDigest != "" && strings.Contains(string(loaded[nodeconf.NodeConf]), generatedDigest)
	for _, data := range loaded {
		isEdited, _ := nodeconf.Edited(data)
		areGeneratedFilesKnown = areGeneratedFilesKnown && !isEdited
	}
	s.IsLocalConfEdited = areGeneratedFilesKnown || !applied.AreSameSettings(string(s.onDisk[nodeconf.LocalConf]), "")
	return s, nil
}

// parseFiles parses lines of the form "BASE64 NAME". If a name occurs more than once, its first line counts.
func parseFiles(lines []string) map[string][]byte {
	files := map[string][]byte{}
	for _, line := range slices.Backward(lines) {
		encoded, name, _ := strings.Cut(line, " ")
		if data, err := base64.StdEncoding.DecodeString(encoded); err == nil && filepath.IsLocal(name) {
			files[name] = data
		}
	}
	return files
}

// Files returns the files that the node had when they were read.
func (s *ServerConf) Files() nodeconf.ServerFiles { return s.onDisk }

// LoadedNATSConf returns the text of the nats.conf that the server runs with.
func (s *ServerConf) LoadedNATSConf() string { return nodeconf.CommonText(s.loadedNATSConf) }

// Edits returns the names of the operator's files on the node's disk that its server hasn't loaded yet.
func (s *ServerConf) Edits() []string { return s.editsIn(s.onDisk) }

func (s *ServerConf) editsIn(files map[string][]byte) (names []string) {
	if !applied.AreSameSettings(nodeconf.CommonText(files[nodeconf.CommonConf]), s.LoadedNATSConf()) {
		names = append(names, nodeconf.CommonFile)
	}
	if s.IsLocalConfEdited {
		names = append(names, path.Base(nodeconf.LocalConf))
	}
	return names
}

// Check returns an error if the server must not load the files on its disk, and prints any warnings about them.
func (s *ServerConf) Check(ctx context.Context, c dialog.Console, inv *inventory.Inventory) error {
	return s.checkWith(ctx, c, inv, nil)
}

// checkWith is like Check, for the configuration that results from installing newFiles.
func (s *ServerConf) checkWith(ctx context.Context, c dialog.Console, inv *inventory.Inventory, newFiles []remote.File) error {
	next := maps.Clone(s.onDisk)
	for _, f := range newFiles {
		if _, exists := next[f.Name]; !exists || !f.CreateOnly {
			next[f.Name] = f.Data
		}
	}

	// Compare with the generated files on disk rather than the loaded ones. After a rollback they are those of an
	// earlier release, whose findings aren't the operator's to fix. The loaded text of an edited local.conf is unknown,
	// so all its findings count as new.
	loaded := maps.Clone(s.onDisk)
	loaded[nodeconf.CommonConf] = s.loadedNATSConf
	if s.IsLocalConfEdited {
		loaded[nodeconf.LocalConf] = nil
	}

	dir, err := os.MkdirTemp("", "unibus-check-")
	if err != nil {
		return fmt.Errorf("cannot create a working directory: %w", err)
	}
	defer os.RemoveAll(dir) //nolint:errcheck // the mode is 0700, and the system cleans its temporary directory

	change := newChange(s.host, inv, dir)
	change.Now = c.Now()
	change.SkipsServer = true // the node's own nats-server tests the files before it loads them
	change.IsKeyInUse = lint.NamesEncryptionKey(s.onDisk[nodeconf.LocalConf])
	if err := writeServerFiles(next, change.Dir); err != nil {
		return err
	}
	if err := writeServerFiles(loaded, change.LoadedDir); err != nil {
		return err
	}

	if err := reportVerdict(c, s.host.Name, lint.Review(ctx, change)); err != nil {
		return err
	}
	return s.checkWritable(ctx, change, s.editsIn(next))
}

// newChange describes a change of node h's configuration. The caller writes the files to its Dir and LoadedDir, which
// are in workDir.
func newChange(h *remote.Host, inv *inventory.Inventory, workDir string) lint.Change {
	return lint.Change{
		Dir: filepath.Join(workDir, "etc"), Inventory: inv,
		LoadedDir: filepath.Join(workDir, "loaded"),
		NATSConf:  filepath.Join(filepath.Dir(inv.Path), nodeconf.CommonFile), Etc: h.EtcDir, Node: h.Name,
	}
}

// writeServerFiles writes those of a node's files that configure nats-server to a local directory.
func writeServerFiles(byName map[string][]byte, dir string) error {
	var files []remote.File
	for name, data := range byName {
		if strings.HasPrefix(name, "nats/") {
			files = append(files, remote.File{Name: name, Mode: 0o600, Data: data})
		}
	}
	_, err := remote.Install(files, dir)
	return err
}

// reportVerdict returns an error if the verdict rejects a node's configuration. Otherwise, it prints the warnings.
func reportVerdict(c dialog.Console, node string, v lint.Verdict) error {
	if v.Rejection != nil {
		return bus.E(bus.Invalid, "the configuration of node %s would not work: %w", node, v.Rejection).
			WithHint("%s", bus.ShellLiteral(v.Rejection.Hint))
	}
	for _, warning := range v.Warnings {
		c.WarnOnce(warning) // nats.conf is the same on all nodes
	}
	return nil
}

// checkWritable returns an error if a setting names a file that nats-server can't write from within its systemd unit. A
// reload accepts some of these settings, but they would stop the server at its next start. edits names the changed files.
func (s *ServerConf) checkWritable(ctx context.Context, change lint.Change, edits []string) error {
	// Check only new paths, so that an old mistake can't block an access change.
	settingByFile := lint.WrittenFiles(change.Dir)
	for file := range lint.WrittenFiles(change.LoadedDir) {
		delete(settingByFile, file)
	}
	if len(settingByFile) == 0 || len(edits) == 0 {
		return nil
	}

	output, err := s.host.Run(ctx, append([]string{"settings_unwritable"}, slices.Sorted(maps.Keys(settingByFile))...)...)
	if file := output.Get("unwritable"); file != "" {
		return bus.E(bus.Invalid, "%s sets %s, but nats-server on %s cannot write %s", strings.Join(edits, " or "), settingByFile[file], s.host.Name, file).
			WithHint("use an existing directory under %s, or allow the path with ReadWritePaths= in a drop-in for unibus-nats and restart the nodes first",
				s.host.State)
	}
	return err
}
