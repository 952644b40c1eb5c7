package lint

import (
	"context"
	"fmt"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/nodeconf"
)

// Change is a node's configuration that its nats-server is about to load.
type Change struct {
	Options
	LoadedDir   string // the nats-server files that the node has run with; "" for a new node
	SkipsServer bool   // don't run nats-server -t, because it can't test these files on this host

	// These fields say where the operator finds the files, because Dir may be a copy.
	NATSConf string // path of nats.conf
	Etc      string // the node's configuration directory
	Node     string // the node's name; "" if Etc is on this host
}

// Verdict is the result of Review.
type Verdict struct {
	Rejection *bus.Error    // the first new critical finding about the server's settings, or nil
	Warnings  []string      // about the operator's own files
	Others    diag.Findings // about keys, certificates and file modes, and checks that couldn't run

	IsRepair  bool // the change removes a critical finding from the operator's files
	WasBroken bool // the loaded configuration has no auth callout or has moved the store, which health checks may miss
}

// Review decides whether a server may load a configuration. It runs the same checks as Check. A critical finding that
// the loaded configuration has too is only a warning, so that the cluster can still start, upgrade and be corrected.
func Review(ctx context.Context, c Change) (v Verdict) {
	loaded := &linter{dir: filepath.Clean(c.LoadedDir), inventory: c.Inventory, now: c.Now, isKeyInUse: true}
	if c.LoadedDir != "" {
		loaded.check("")
		loaded.checkStoreDir()
	}

	hasLoadedKey := loaded.conf != nil && loaded.encryptionKey() != nil
	next := &linter{dir: filepath.Clean(c.Dir), inventory: c.Inventory, now: c.Now, isKeyInUse: c.IsKeyInUse || hasLoadedKey}
	next.check("")
	next.checkStoreDir()

	// Compare findings without their lines and directories, because an unrelated edit can move a setting.
	withoutDirs := strings.NewReplacer(next.dir+string(filepath.Separator), "", filepath.Clean(c.LoadedDir)+string(filepath.Separator)+"nats", "nats")
	hasCritical := func(l *linter, f diag.Finding) bool {
		return slices.ContainsFunc(l.findings, func(other diag.Finding) bool {
			return other.Severity == diag.Critical && withoutDirs.Replace(other.File+other.Problem) == withoutDirs.Replace(f.File+f.Problem)
		})
	}
	v.IsRepair = slices.ContainsFunc(loaded.findings, func(f diag.Finding) bool {
		return f.Severity == diag.Critical && loaded.isInOperatorFile(f) && !hasCritical(next, f)
	})
	v.WasBroken = loaded.conf != nil && (loaded.setting(calloutPath) == nil || loaded.movedStoreDir() != nil)

	// Downgrade the known findings before nats-server runs, or they would hide its errors as duplicates. A file that
	// can't be parsed remains critical wherever nats-server would reject it too. So does one whose findings are
	// incomplete, because a new one may be missing.
	for i, f := range next.findings {
		isKnown := f.Severity == diag.Critical && next.isAboutSettings(f) && hasCritical(loaded, f)
		if isKnown && (next.conf != nil || c.SkipsServer) && !next.hasTooManyFindings {
			next.findings[i] = tolerated(f)
		}
	}
	if !c.SkipsServer {
		next.validateWithServer(ctx, c.Server)
	}

	next.tolerateOutdatedSyntax(loaded)

	next.findings.Sort()
	for _, f := range next.findings {
		problem := withoutDirs.Replace(f.Problem)
		switch {
		case f.Severity == diag.Unknown || !next.isAboutSettings(f):
			v.Others = append(v.Others, f)
		case f.Severity == diag.Critical && v.Rejection == nil:
			f = next.atOperatorsAccounts(f)
			v.Rejection = bus.E(bus.Invalid, "%s (%s)", problem, c.locate(next, f)).
				WithHint("correct %s, and run the command again: %s", bus.ShellLiteral(c.locate(next, diag.Finding{File: f.File})),
					bus.ShellLiteral(next.fixFor(f)))
		case f.Severity == diag.Warning && next.isInOperatorFile(f):
			v.Warnings = append(v.Warnings, fmt.Sprintf("%s (%s). To fix this: %s", problem, c.locate(next, f), f.Fix))
		}
	}

	if moved := loaded.movedStoreDir(); moved != nil && next.movedStoreDir() == nil {
		v.Warnings = append(v.Warnings, "the servers go back to their own data directories, which lack everything that was written to "+
			moved.text+", including revocations. See unibusctl help change")
	}
	return v
}

// tolerateOutdatedSyntax downgrades the findings about an outdated syntax in lines that the loaded configuration has
// too. nats-server -t fails on such a syntax, although the server itself accepts it.
func (l *linter) tolerateOutdatedSyntax(loaded *linter) {
	for i, f := range l.findings {
		isOutdatedSyntax := f.Severity == diag.Critical && strings.Contains(f.Problem, "invalid use of field")
		if isOutdatedSyntax && loaded.conf != nil && hasLineOf(f, loaded.path(l.nameOf(f))) {
			l.findings[i] = tolerated(f)
		}
	}
}

// tolerated turns a critical finding into a warning.
func tolerated(f diag.Finding) diag.Finding {
	f.Severity = diag.Warning
	f.Fix += ". This is accepted only because the server already runs with it"
	return f
}

// hasLineOf reports whether otherFile contains the line that a finding is about.
func hasLineOf(f diag.Finding, otherFile string) bool {
	readLines := func(file string) []string {
		text, _ := userfile.ReadText(file) // an unreadable file has no matching line
		return strings.Split(string(text), "\n")
	}
	lines := readLines(f.File)
	return f.Line > 0 && f.Line <= len(lines) && slices.Contains(readLines(otherFile), lines[f.Line-1])
}

// movedStoreDir returns the store_dir setting if nats.conf has moved the JetStream store, or else nil.
func (l *linter) movedStoreDir() *confValue {
	if l.conf == nil {
		return nil
	}
	dir := l.setting("jetstream.store_dir")
	if dir == nil || dir.pos.file != l.path(nodeconf.CommonConf) || dir.text == l.setting("jetstream_dir").string() {
		return nil
	}
	return dir
}

// checkStoreDir reports a nats.conf that moves the JetStream store. Nothing copies the data there, and the servers of a
// single-machine cluster would share one directory.
func (l *linter) checkStoreDir() {
	if dir := l.movedStoreDir(); dir != nil {
		l.addCritical(dir.pos, "jetstream.store_dir is "+dir.text+": every server would use that directory instead of its own",
			"take a backup, and see unibusctl help change")
	}
}

// atOperatorsAccounts moves a finding in a generated file to the operator's own accounts block, if there is one. Such a
// block removes unibus's users, which is only noticed where the generated files refer to them.
func (l *linter) atOperatorsAccounts(f diag.Finding) diag.Finding {
	if l.conf == nil || l.isInOperatorFile(f) {
		return f
	}
	for _, block := range l.conf.replaced {
		if block.name == "accounts" {
			f.File, f.Line = block.newPos.file, block.newPos.line
			f.Fix = "remove the accounts block, which replaces the generated one"
		}
	}
	return f
}

// fixFor returns the fix for a critical finding. If the operator has replaced a generated block or address, the advice
// is to remove that, because correcting it would only lead to the next finding.
func (l *linter) fixFor(f diag.Finding) string {
	if l.conf == nil {
		return f.Fix
	}

	for _, field := range l.conf.root.fields {
		switch {
		case field.value.pos != (confPos{f.File, f.Line}) || !l.isInOperatorFile(f):
		case slices.Contains([]string{"listen", "host", "port", "http", "http_port"}, field.name):
			return hintRemoveAddress
		case field.name == "jetstream" && field.value.kind != confMap:
			return "remove it; unibus already turns JetStream on"
		}
	}

	fix := f.Fix
	for _, block := range l.conf.replaced {
		name := nodeconf.UsualName("", block.name)
		value := l.setting(name)
		if value == nil || !nodeconf.IsGenerated(l.nameOf(diag.Finding{File: block.oldPos.file})) || block.isGeneratedFeatureFlags(l.path(mainConf)) {
			continue
		}
		if name == "jetstream" && l.encryptionKey() != nil {
			continue // the server can't read its store without the key in that block
		}
		value.walk("", func(_ string, v *confValue) {
			if v.pos == (confPos{f.File, f.Line}) {
				fix = "remove the " + block.name + " block, which replaces the generated one"
			}
		})
	}
	return fix
}

// nameOf returns the path of a finding's file within the node's directory.
func (l *linter) nameOf(f diag.Finding) string {
	return filepath.ToSlash(strings.TrimPrefix(f.File, l.dir+string(filepath.Separator)))
}

// isAboutSettings reports whether a finding is about the text of nats-server's configuration. A finding without a line
// is about the file's mode, except for errors from nats-server, which are assigned to the main file.
func (l *linter) isAboutSettings(f diag.Finding) bool {
	return l.nameOf(f) == mainConf || (f.Line > 0 && filepath.Ext(f.File) != ".env")
}

// isInOperatorFile reports whether a finding is about a setting in nats.conf, local.conf or a file that they include.
func (l *linter) isInOperatorFile(f diag.Finding) bool {
	return l.isAboutSettings(f) && !nodeconf.IsGenerated(l.nameOf(f))
}

// locate returns the file and line that the operator must edit to fix one of l's findings.
func (c Change) locate(l *linter, f diag.Finding) string {
	name := l.nameOf(f)
	line := f.Line
	onNode := ""
	switch {
	case name == nodeconf.CommonConf: // only a copy of nats.conf
		name = c.NATSConf
		line = nodeconf.CommonFileLine(c.NATSConf, line)
	case filepath.IsAbs(name): // included from outside the node's directory
	case c.Node != "":
		name = path.Join(c.Etc, name)
		onNode = " on " + c.Node
	default:
		name = filepath.Join(c.Etc, name)
	}

	if line > 0 {
		name = fmt.Sprintf("%s:%d", name, line)
	}
	return name + onNode
}
