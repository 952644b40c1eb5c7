package lint

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/inventory"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
)

// mainConf is the path of the main configuration file in a node's directory.
const mainConf = nodeconf.MainConf

// Options name a node's configuration, and optional data to compare it with.
type Options struct {
	Dir        string               // a node's directory, made by config render
	Inventory  *inventory.Inventory // nil: names, ports and addresses are not compared
	RunningDir string               // the directory that the server runs with now; "": not compared
	Server     string               // nats-server binary; "": the one beside this program, or on PATH
	Now        time.Time

	IsKeyInUse bool // the caller knows that the cluster may have stores encrypted by JetStream
}

// Check validates a node's configuration and returns the findings, worst first. It reads files and runs nats-server -t.
// If it can't read or run something, it adds a finding of severity Unknown.
func Check(ctx context.Context, o Options) diag.Findings {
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
	findings diag.Findings

	hasTooManyFindings bool // findings is incomplete
}

// addFinding records a finding. It redacts secrets and drops duplicates. After maxFindings, it records only that
// there are more.
func (l *linter) addFinding(s diag.Severity, at confPos, problem, fix string) {
	if l.hasTooManyFindings {
		return
	}
	if len(l.findings) >= maxFindings {
		l.hasTooManyFindings = true
		l.findings = append(l.findings, diag.Finding{
			File: l.path(mainConf), Severity: diag.Critical, Fix: "check that this is the right configuration, and correct the others first",
			Problem: fmt.Sprintf("has more problems than the limit of %d, so the rest aren't shown", maxFindings),
		})
		return
	}

	f := diag.Finding{File: at.file, Line: at.line, Severity: s, Problem: bus.RedactSecrets(problem), Fix: fix}
	if !slices.Contains(l.findings, f) {
		l.findings = append(l.findings, f)
	}
}

func (l *linter) addCritical(at confPos, problem, fix string) {
	l.addFinding(diag.Critical, at, problem, fix)
}

// hasCriticalAt reports whether this line has a critical finding already. It lets the
// rules report one mistake once, and none after maxFindings.
func (l *linter) hasCriticalAt(at confPos) bool {
	return l.hasTooManyFindings || slices.ContainsFunc(l.findings, func(f diag.Finding) bool {
		return f.File == at.file && f.Line == at.line && f.Severity == diag.Critical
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

// check runs all checks that don't need the nats-server binary. If runningDir isn't empty, it also checks the effects
// of reloading a server that runs with the configuration in that directory.
func (l *linter) check(runningDir string) {
	if !l.loadConfig() {
		return
	}

	l.checkSettings()
	l.checkFeatures()
	l.checkValues()
	l.checkLimits()
	l.checkAccounts()
	l.checkNetwork()
	l.checkFiles()
	l.checkKeys()
	l.checkCertificates()
	l.checkManualEdits()
	if runningDir != "" {
		l.checkReloadFrom(filepath.Clean(runningDir))
	}

	l.checkRemovedAccounts()
	l.checkEncryption()

	// These come last, because they skip the lines that are already rejected for their content.
	l.checkRivalKeys()
	l.checkEnvironmentVariables()
}

// loadConfig parses the configuration into l.conf. On failure, it records a finding and returns false. The finding is
// critical if the text is wrong, and has severity Unknown if a file couldn't be read.
func (l *linter) loadConfig() bool {
	conf, err := readConf(l.path(mainConf))
	var confErr *confError
	switch {
	case err == nil:
		l.conf = conf
		return true
	case !errors.As(err, &confErr):
		l.addFinding(diag.Unknown, confPos{file: l.path(mainConf)}, err.Error(), "check the directory")
	case errors.Is(err, fs.ErrNotExist):
		l.addFinding(diag.Unknown, confPos{file: confErr.pos.file}, "there is no such file",
			"name with --dir what unibusctl config render wrote")
	case confErr.readErr != nil:
		l.addFinding(diag.Unknown, confErr.pos, confErr.problem, confErr.fix)
	default:
		l.addCritical(confErr.pos, confErr.problem, confErr.fix)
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
