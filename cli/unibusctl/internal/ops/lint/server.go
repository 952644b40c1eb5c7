package lint

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/diag"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
	"unibus.internal/internal/natsd/sys"
)

// serverTimeout limits one run of nats-server, which normally takes milliseconds.
const serverTimeout = 20 * time.Second

// validateWithServer checks the configuration with nats-server -t, and records its errors as findings. If there is a
// running configuration to compare with, it also checks whether a reload would work. An empty binary means the default
// nats-server.
func (l *linter) validateWithServer(ctx context.Context, binary string) {
	binary, err := FindServer(binary)
	at := confPos{file: l.path(mainConf)}
	if err != nil {
		l.addFinding(diag.Unknown, at, "not tried with nats-server: "+err.Error(), "--nats-server BINARY")
		return
	}

	l.checkServerVersion(ctx, binary)
	if l.conf == nil || l.hasTooManyFindings {
		return // the configuration is rejected already, and could overload the server
	}

	file, remove, err := l.runnableConfig()
	if err != nil {
		l.addFinding(diag.Unknown, at, "not tried with nats-server: "+err.Error(), "check the temporary directory")
		return
	}
	defer remove()

	out, err := runServer(ctx, binary, "-t", "-c", file)
	var exitErr *exec.ExitError
	switch {
	case err == nil && l.running != nil:
		l.validateReload(ctx, binary, file)
	case err == nil: // valid, and there is no reload to check
	case errors.As(err, &exitErr):
		l.addServerFindings(l.restorePaths(out, file))
	default:
		l.addFinding(diag.Unknown, at, "not tried with nats-server: "+err.Error(), "--nats-server BINARY")
	}
}

// exitNeedsRestart is the exit code of nats-server -t for a valid configuration that
// needs a restart instead of a reload.
const exitNeedsRestart = 3

// validateReload asks nats-server whether a server running the configuration l.running could reload the one in file. It
// records a warning if a restart is needed instead.
func (l *linter) validateReload(ctx context.Context, binary, file string) {
	at := confPos{file: l.path(mainConf)}
	runningFile, remove, err := l.running.runnableConfig()
	if err != nil {
		l.addFinding(diag.Unknown, at, "a reload was not tried: "+err.Error(), "check the temporary directory")
		return
	}
	defer remove()

	out, err := runServer(ctx, binary, "-t", "-c", runningFile, "--test_reload", file)
	firstLine, _, _ := strings.Cut(strings.TrimPrefix(l.running.restorePaths(out, runningFile), "nats-server: "), "\n")
	var exitErr *exec.ExitError
	switch {
	case err == nil:
	case errors.As(err, &exitErr) && exitErr.ExitCode() == exitNeedsRestart:
		l.addFinding(diag.Warning, at, "the server would refuse a reload: "+restartReason(firstLine),
			"restart the nodes one at a time: unibusctl cluster rollout restart")
	default:
		l.addFinding(diag.Unknown, at, "a reload was not tried: "+cmp.Or(firstLine, err.Error()), "check the directory of --against by itself")
	}
}

// WhyRestart returns the reason why a server that runs the configuration in the node directory runningDir can't reload
// that in nextDir. It returns "" if the nats-server binary has no objection, or can't test the files.
func WhyRestart(ctx context.Context, server, runningDir, nextDir string) string {
	mainFile := filepath.FromSlash(mainConf)
	out, err := runServer(ctx, server, "-t", "-c", filepath.Join(runningDir, mainFile), "--test_reload", filepath.Join(nextDir, mainFile))
	if exitErr, ok := errors.AsType[*exec.ExitError](err); !ok || exitErr.ExitCode() != exitNeedsRestart {
		return ""
	}
	firstLine, _, _ := strings.Cut(strings.TrimPrefix(out, "nats-server: "), "\n")
	return restartReason(firstLine)
}

// restartReason cuts a setting's old and new values, which may be secrets, from nats-server's objection to a reload.
func restartReason(objection string) string {
	reason, _, _ := strings.Cut(objection, ": old=")
	return reason
}

// FindServer returns the path of the nats-server binary: name if it is given, or else the one next to unibusctl, in
// /usr/lib/unibus or on PATH.
func FindServer(name string) (string, error) {
	if name != "" {
		return exec.LookPath(name)
	}

	if self, err := os.Executable(); err == nil {
		if sibling, err := exec.LookPath(filepath.Join(filepath.Dir(self), "nats-server")); err == nil {
			return sibling, nil
		}
	}
	if packaged, err := exec.LookPath("/usr/lib/unibus/nats-server"); err == nil {
		return packaged, nil
	}
	return exec.LookPath("nats-server")
}

var sha256Pattern = regexp.MustCompile(`[0-9a-f]{64}`)

// Digest returns the digest that nats-server computes for the configuration in a
// node's directory. A running server reports the digest of its configuration in
// VARZ. The error contains the message of nats-server.
func Digest(ctx context.Context, server, dir string) (string, error) {
	out, err := runServer(ctx, server, "-t", "-c", filepath.Join(dir, filepath.FromSlash(mainConf)))
	if err != nil {
		return "", errors.New(cmp.Or(strings.TrimSpace(out), err.Error()))
	}
	return sha256Pattern.FindString(out), nil
}

// runServer runs nats-server with a timeout, and returns its combined stdout and stderr.
func runServer(ctx context.Context, binary string, args ...string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()

	var out bytes.Buffer
	cmd := exec.CommandContext(ctx, binary, args...)
	cmd.Stdout = &out
	cmd.Stderr = &out

	err := cmd.Run()
	if ctx.Err() != nil {
		err = ctx.Err()
	}
	return out.String(), err
}

// checkServerVersion records a finding if the nats-server binary is too old, or doesn't report its version.
func (l *linter) checkServerVersion(ctx context.Context, binary string) {
	at := confPos{file: binary}
	out, err := runServer(ctx, binary, "--version")
	m := regexp.MustCompile(`nats-server: v(\S+)`).FindStringSubmatch(out)
	if err != nil || m == nil {
		l.addFinding(diag.Unknown, at, "does not tell its version", "--nats-server BINARY")
		return
	}

	if !sys.VersionAllowed(m[1]) {
		l.addCritical(at, fmt.Sprintf("is v%s; the oldest allowed is v%s", m[1], sys.OldestVersion),
			"install nats-server v"+sys.OldestVersion+" or newer")
	}
}

var serverErrorPattern = regexp.MustCompile(`^(.+?):(\d+):\d+: (.*)$`)

// addServerFindings adds a finding for each error in out, the output of nats-server -t. It skips lines that already have a
// critical finding, because the linter's text is clearer. An error without a line number may duplicate any critical finding,
// so it is added only if there is none.
func (l *linter) addServerFindings(out string) {
	for line := range strings.Lines(out) {
		at := confPos{file: l.path(mainConf)}
		problem := strings.TrimPrefix(strings.TrimSpace(line), "nats-server: ")
		if m := serverErrorPattern.FindStringSubmatch(problem); m != nil {
			n, _ := strconv.Atoi(m[2])
			at = confPos{m[1], n}
			problem = m[3]
		}

		mayBeDuplicate := at.line == 0 && l.findings.Worst() == diag.Critical
		if problem == "" || l.hasCriticalAt(at) || mayBeDuplicate {
			continue
		}
		l.addCritical(at, "nats-server refuses it: "+problem, "correct the line; unibusctl config render makes a good one")
	}
}

// runnableConfig returns the path of a main configuration file that nats-server can load on this host. If the
// configuration refers to certificates in another directory, the result is a temporary copy that refers to those in
// l.dir. The copy contains the route password, so the caller must call remove.
func (l *linter) runnableConfig() (file string, remove func(), err error) {
	etc := l.configuredEtcDir()
	if etc == "" || sameFile(etc, l.dir) {
		return l.path(mainConf), func() {}, nil
	}

	dir, err := os.MkdirTemp("", "unibus-check-")
	if err != nil {
		return "", nil, err
	}
	remove = func() { _ = os.RemoveAll(dir) }
	if err := l.copyConfig(etc, dir); err != nil {
		remove()
		return "", nil, err
	}
	return filepath.Join(dir, filepath.FromSlash(mainConf)), remove, nil
}

// restorePaths rewrites paths of the temporary copy made by runnableConfig to the node's real paths.
func (l *linter) restorePaths(output, file string) string {
	return strings.ReplaceAll(output, strings.TrimSuffix(file, filepath.FromSlash(mainConf)), l.dir+string(filepath.Separator))
}

// copyConfig copies the configuration files to destDir, so that nats-server can load them on this host. They refer to
// certificates under configuredEtc, the directory in which they will be installed. In the copies, those paths point
// into l.dir, the directory being checked.
func (l *linter) copyConfig(configuredEtc, destDir string) error {
	absDir, err := filepath.Abs(l.dir)
	if err != nil {
		return err
	}

	var files []remote.File
	for _, file := range l.conf.files {
		name, err := filepath.Rel(l.dir, file)
		if err != nil || !filepath.IsLocal(name) {
			return fmt.Errorf("the configuration includes the file %s, which is outside of its directory %s", file, l.dir)
		}

		data, err := userfile.ReadFile(file, userfile.MaxFileSize)
		if err != nil {
			return err
		}
		data = bytes.ReplaceAll(data, []byte(filepath.Join(configuredEtc, "tls")+"/"), []byte(filepath.Join(absDir, "tls")+"/"))
		files = append(files, remote.File{Name: name, Mode: 0o600, Data: data})
	}

	_, err = remote.Install(files, destDir)
	return err
}

func sameFile(a, b string) bool {
	x, errA := os.Stat(a)
	y, errB := os.Stat(b)
	return errA == nil && errB == nil && os.SameFile(x, y)
}
