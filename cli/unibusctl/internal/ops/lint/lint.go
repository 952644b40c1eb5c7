package lint

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/term"
)

// mainConf is the path of the main configuration file in a node's directory.
const mainConf = "nats/nats-server.conf"

// Options name a node's configuration, and optional data to compare it with.
type Options struct {
	Dir        string               // a node's directory, made by config render
	Inventory  *inventory.Inventory // nil: names, ports and addresses are not compared
	RunningDir string               // the directory that the server runs with now; "": not compared
	Server     string               // nats-server binary; "": the one beside this program, or on PATH
	Now        time.Time

	IsKeyInUse bool // the caller knows that the cluster may have stores that JetStream has encrypted
}

// Check returns the findings about a node's configuration, the worst first. It
// reads files and runs nats-server -t. If it cannot read or run something, it
// adds a finding of severity Unknown.
func Check(ctx context.Context, o Options) term.Findings {
	l := &linter{dir: filepath.Clean(o.Dir), inventory: o.Inventory, now: o.Now, isKeyInUse: o.IsKeyInUse}
	l.check(o.RunningDir)
	l.validateWithServer(ctx, o.Server)
	l.findings.Sort()
	return l.findings
}

// linter checks one node's directory and collects the findings. It only reads.
type linter struct {
	dir        string
	inventory  *inventory.Inventory // nil: no comparison
	now        time.Time
	isKeyInUse bool

	conf     *confFile // nil until loadConfig succeeds
	running  *linter   // the configuration that the server runs with; nil: no comparison
	findings term.Findings
}

func (l *linter) addFinding(s term.Severity, at confPos, problem, fix string) {
	l.addText(s, at, term.Text{Released: problem}, fix)
}

// addText is addFinding for a problem with two wordings.
func (l *linter) addText(s term.Severity, at confPos, problem term.Text, fix string) {
	f := term.Finding{
		File: at.file, Line: at.line, Severity: s, Fix: fix,
		Problem: bus.RedactSecrets(problem.Released), Reworded: bus.RedactSecrets(problem.Reworded),
	}
	if !slices.Contains(l.findings, f) {
		l.findings = append(l.findings, f)
	}
}

func (l *linter) addCritical(at confPos, problem, fix string) {
	l.addFinding(term.Critical, at, problem, fix)
}

// hasCriticalAt reports whether this line has a critical finding already. It lets the
// rules report one mistake once.
func (l *linter) hasCriticalAt(at confPos) bool {
	return slices.ContainsFunc(l.findings, func(f term.Finding) bool {
		return f.File == at.file && f.Line == at.line && f.Severity == term.Critical
	})
}

// path returns the path of a file in the node's directory.
func (l *linter) path(name string) string { return filepath.Join(l.dir, filepath.FromSlash(name)) }

// setting returns a setting of nats-server, or nil if it is not set.
func (l *linter) setting(path string) *confValue { return l.conf.root.lookup(path) }

// settingPos returns the position at which to report a problem with a setting. If the setting is missing, that is the position
// of the innermost enclosing block that exists.
func (l *linter) settingPos(path string) confPos {
	for path != "" {
		if v := l.setting(path); v != nil {
			return v.pos
		}
		path = path[:max(0, strings.LastIndexByte(path, '.'))]
	}
	return confPos{l.path(mainConf), 1}
}

// check runs all checks that do not need the nats-server binary. If against is not empty, it also checks a reload from the
// configuration in that directory.
func (l *linter) check(against string) {
	if !l.loadConfig() {
		return
	}
	l.checkSettings()
	l.checkFeatures()
	l.checkValues()
	l.checkAccounts()
	l.checkNetwork()
	l.checkFiles()
	l.checkKeys()
	l.checkCertificates()
	l.checkManualEdits()
	if against != "" {
		l.checkReloadFrom(filepath.Clean(against))
	}
	l.checkRemovedAccounts()
	l.checkEncryption()
}

// loadConfig parses the configuration, and reports whether that worked.
func (l *linter) loadConfig() bool {
	conf, err := readConf(l.path(mainConf))
	var broken *confError
	switch {
	case err == nil:
		l.conf = conf
		return true
	case !errors.As(err, &broken):
		l.addFinding(term.Unknown, confPos{file: l.path(mainConf)}, err.Error(), "check the directory")
	case errors.Is(err, fs.ErrNotExist):
		l.addFinding(term.Unknown, confPos{file: broken.pos.file}, "there is no such file",
			"name with --dir what unibusctl config render wrote")
	case broken.readErr != nil:
		l.addFinding(term.Unknown, broken.pos, broken.problem, broken.fix)
	default:
		l.addCritical(broken.pos, broken.problem, broken.fix)
	}
	return false
}

// fileMode returns a file's permissions. ok is false if the file does not exist.
func fileMode(path string) (mode fs.FileMode, ok bool) {
	info, err := os.Stat(path)
	if err != nil {
		return 0, false
	}
	return info.Mode().Perm(), true
}
