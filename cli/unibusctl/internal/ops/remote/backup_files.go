package remote

import (
	"bytes"
	"cmp"
	"context"
	"encoding/base64"
	"fmt"
	"io"
	"path"
	"strconv"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/dialog"
	"unibus.internal/cli/unibusctl/internal/ops/offsite"
	"unibus.internal/internal/wording"
)

// This file lists and fetches backups over ssh, both from a node and from the off-site backup destination. The
// operator's host therefore needs neither rclone nor the mounted share.

const scheduledBackupsDir = "/var/lib/unibus-backup/declared"

// silenceTimeout is how long a command may print nothing before it is canceled, for example because a share hangs.
const silenceTimeout = 3 * time.Minute

// NodeBackups gives access to the scheduled backups that are stored on a node.
type NodeBackups struct{ Host *Host }

func (n NodeBackups) String() string { return n.Host.Name }

// List returns the sizes of the node's backup files, by name. It inserts the node's name into each file name, to match
// the names at the off-site destination.
func (n NodeBackups) List(ctx context.Context) (map[string]int64, error) {
	const command = "[ ! -d " + scheduledBackupsDir + " ] || find " + scheduledBackupsDir + `/ -maxdepth 1 -type f -printf '%s %f\n'`
	files, err := n.Host.listFiles(ctx, command, nil)
	sizes := map[string]int64{}
	for name, size := range files {
		sizes[strings.Replace(name, ".", n.infix(), 1)] = size // "a.tar" on node n1 becomes "a-n1.tar"
	}
	return sizes, err
}

// Fetch writes the backup file with the given name, as returned by List, to w.
func (n NodeBackups) Fetch(ctx context.Context, name string, w io.Writer) error {
	file := path.Join(scheduledBackupsDir, strings.Replace(name, n.infix(), ".", 1))
	return n.Host.runAsBackupUser(ctx, bus.Command("cat %s", file), nil, w)
}

// infix returns the text that replaces the first dot of a file name, to add the node's name.
func (n NodeBackups) infix() string { return "-" + n.Host.Name + "." }

// Site gives access to the off-site backup destination through some hosts, which don't have to be nodes yet.
type Site struct {
	Place   offsite.Destination
	Secrets map[string][]byte
	Hosts   []*Host

	via *Host // the host through which List succeeded
}

func (s *Site) String() string { return string(s.Place) }

// List returns the sizes of the files at the backup destination, by name. It tries each host until one succeeds, and
// Fetch then uses that host.
func (s *Site) List(ctx context.Context) (files map[string]int64, failure error) {
	for _, h := range s.Hosts {
		files, err := h.listFiles(ctx, s.Place.Command("list"), offsite.Files(s.Secrets))
		if err == nil {
			s.via = h
			return files, nil
		}

		// A failure of the command itself is more informative than an unreachable host.
		if failure == nil || isCommandFailure(err) {
			failure = err
		}
	}
	return nil, failure
}

// Fetch writes the named backup file to w. List must have succeeded first.
func (s *Site) Fetch(ctx context.Context, name string, w io.Writer) error {
	return s.via.runAsBackupUser(ctx, s.Place.Command("fetch", name), offsite.Files(s.Secrets), w)
}

// Try tests the backup destination. Each host writes a small file, reads it back, and reads the previous host's file. A
// host that is down causes only a warning, because that is when backups matter most. If no host can be reached, Try
// returns the last error.
func (s *Site) Try(ctx context.Context, c dialog.Session) error {
	c.Infof("Testing the backup destination %s from each host.", s.Place)
	var previousFile string
	var err error
	for _, h := range s.Hosts {
		name := fmt.Sprintf("unibus-%s-%s.tried", BackupID(c.Now()), h.Name)
		err = h.runAsBackupUser(ctx, s.Place.Command("try", name, previousFile), offsite.Files(s.Secrets), io.Discard)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case isCommandFailure(err):
			return bus.E(bus.Conflict, "backups cannot be stored at %s: %w", s.Place, err).
				WithHint("fix the problem and repeat the command; for the requirements of a backup destination, " +
					"see unibusctl help backups")
		case err != nil:
			c.WarnAlways("the backup destination %s could not be tested from %s: %v", s.Place, h.Name, err)
		default:
			previousFile = name
		}
	}

	if previousFile == "" {
		return err
	}
	return nil
}

// isCommandFailure reports whether err, from runAsBackupUser, means that the host was reached but the command failed.
func isCommandFailure(err error) bool { return err != nil && bus.CodeOf(err) == bus.Conflict }

// listFiles runs a shell command that prints a "SIZE NAME" line for each file, and returns the sizes by name. The
// command runs as the backup user, in a temporary directory that contains workFiles.
func (h *Host) listFiles(ctx context.Context, command string, workFiles map[string][]byte) (map[string]int64, error) {
	// The limit is generous because a year of state backups, one each minute, has 25 MB of names.
	output := limitedBuffer{limit: 8 * maxStdoutBytes}
	if err := h.runAsBackupUser(ctx, command, workFiles, &output); err != nil {
		return nil, err
	}

	sizes := map[string]int64{}
	for line := range strings.SplitSeq(output.String(), "\n") {
		sizeText, name, _ := strings.Cut(line, " ")
		if size, err := strconv.ParseInt(sizeText, 10, 64); err == nil {
			sizes[name] = size
		}
	}
	return sizes, nil
}

// runAsBackupUser runs a shell command on the host as the backup user, in a temporary directory that contains
// workFiles, and streams its output to w. It has no overall time limit, but fails after silenceTimeout without output.
// A bus.Conflict error means that the host was reached, but the command failed or stalled.
func (h *Host) runAsBackupUser(ctx context.Context, command string, workFiles map[string][]byte, w io.Writer) error {
	scriptArgs := []string{"backup_files", command}
	for name, data := range workFiles {
		scriptArgs = append(scriptArgs, name, base64.StdEncoding.EncodeToString(data))
	}

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)

	// The login shell may print text of its own, so the script prints a "begin" line before the command's output. This
	// writer collects what precedes that line in preamble, then sets hasBegun and passes the rest on to w. It searches
	// for the line with a newline in front, so preamble starts with one, in case nothing else precedes it.
	stdout := &scriptOutputWriter{dest: w, cancel: cancel, preamble: []byte("\n")}
	stdout.silenceTimer = time.AfterFunc(silenceTimeout, func() {
		cancel(bus.E(bus.Conflict, "%s: the transfer stalled, and nothing has arrived for %s",
			h.Name, wording.FormatDuration(silenceTimeout)))
	})
	defer stdout.silenceTimer.Stop()

	stderr := limitedBuffer{limit: maxStderrBytes, discardOverflow: true}
	cmd := h.sshCommand(ctx, rootShellCommand)
	cmd.Stdin = h.scriptCalling(ctx, scriptArgs)
	cmd.Stdout = stdout
	cmd.Stderr = &stderr
	err := cmd.Run()

	switch code := cmd.ProcessState.ExitCode(); {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case !stdout.hasBegun || code == exitSSHFailed: // the command never started, or ssh itself failed
		return h.commandError(ctx, "ssh", err, string(stdout.preamble)+"\n"+stderr.String())
	case code != 0:
		stderrText := strings.TrimSpace(stderr.String())
		lastLine := stderrText[strings.LastIndexByte(stderrText, '\n')+1:]
		return bus.E(bus.Conflict, "%s: %s", h.Name, cmp.Or(lastLine, "the command failed; check that this host is the expected node"))
	}
	return nil
}

// scriptOutputWriter forwards the output of the node's script. It holds back everything up to the "begin" line, which
// may have come from the login shell.
type scriptOutputWriter struct {
	dest         io.Writer
	cancel       context.CancelCauseFunc
	silenceTimer *time.Timer

	preamble []byte // the output before the "begin" line
	hasBegun bool
}

// Write forwards the part of p that follows the script's "begin" line, and resets the silence timer. It cancels the
// command if the write fails or too much output precedes that line.
func (w *scriptOutputWriter) Write(p []byte) (n int, err error) {
	w.silenceTimer.Reset(silenceTimeout)

	output := p
	if !w.hasBegun {
		w.preamble, output, w.hasBegun = bytes.Cut(append(w.preamble, p...), []byte(beginMark)) // until the mark arrives, output is empty and everything is kept in preamble
	}

	if len(w.preamble) > maxStderrBytes {
		err = errOutputTooLarge
	} else {
		_, err = w.dest.Write(output)
	}
	if err != nil {
		w.cancel(err)
	}
	return len(p), err
}
