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
	"unibus.internal/cli/unibusctl/internal/ops/offsite"
	"unibus.internal/cli/unibusctl/internal/term"
)

// This file lists and fetches backups over ssh: a node's own, and those at the other site. So the operator's machine needs
// neither rclone nor the mounted share.

const declaredBackupsDir = "/var/lib/unibus-backup/declared"

// silenceTimeout ends a command that prints nothing, as on a share that hangs.
const silenceTimeout = 3 * time.Minute

// NodeBackups are the declared backups that a node keeps.
type NodeBackups struct{ Host *Host }

func (n NodeBackups) String() string { return n.Host.Name }

// List returns the size of each file.
func (n NodeBackups) List(ctx context.Context) (map[string]int64, error) {
	const command = "[ ! -d " + declaredBackupsDir + " ] || find " + declaredBackupsDir + `/ -maxdepth 1 -type f -printf '%s %f\n'`
	files, err := n.Host.listFiles(ctx, command, nil)
	named := map[string]int64{}
	for name, size := range files { // as at the other site
		named[strings.Replace(name, ".", n.infix(), 1)] = size
	}
	return named, err
}

// Fetch writes a file of List to w.
func (n NodeBackups) Fetch(ctx context.Context, name string, w io.Writer) error {
	file := path.Join(declaredBackupsDir, strings.Replace(name, n.infix(), ".", 1))
	return n.Host.runAsBackupUser(ctx, bus.Command("cat %s", file), nil, w)
}

func (n NodeBackups) infix() string { return "-" + n.Host.Name + "." }

// Site is the other site, as some machines reach it. They need not be nodes yet.
type Site struct {
	Place   offsite.Place
	Secrets map[string][]byte
	Hosts   []*Host

	via *Host // set by List
}

func (s *Site) String() string { return string(s.Place) }

// List returns the size of each file, through the first machine that reaches the place.
func (s *Site) List(ctx context.Context) (files map[string]int64, failure error) {
	for _, h := range s.Hosts {
		files, err := h.listFiles(ctx, s.Place.Command("list"), offsite.Files(s.Secrets))
		if err == nil {
			s.via = h
			return files, nil
		}
		if failure == nil || hasAnswered(err) {
			failure = err
		}
	}
	return nil, failure
}

// Fetch writes a file of List to w.
func (s *Site) Fetch(ctx context.Context, name string, w io.Writer) error {
	return s.via.runAsBackupUser(ctx, s.Place.Command("fetch", name), offsite.Files(s.Secrets), w)
}

// Try has each machine write a small file, read it back, and read that of the machine before it. A machine that is down gets
// only a warning, because backups matter most then.
func (s *Site) Try(ctx context.Context, c *term.Console) error {
	c.Infof("Testing the backup destination %s from each host.", s.Place)
	var previous string
	var err error
	for _, h := range s.Hosts {
		name := fmt.Sprintf("unibus-%s-%s.tried", BackupID(c.Now()), h.Name)
		err = h.runAsBackupUser(ctx, s.Place.Command("try", name, previous), offsite.Files(s.Secrets), io.Discard)
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case hasAnswered(err):
			return bus.E(bus.Conflict, "backups cannot be stored at %s: %w", s.Place, err).
				WithHint("fix the problem and repeat the command; for the requirements of a backup destination, " +
					"see unibusctl help backups")
		case err != nil:
			c.WarnAlways("the backup destination %s could not be tested from %s: %v", s.Place, h.Name, err)
		default:
			previous = name
		}
	}
	if previous == "" {
		return err
	}
	return nil
}

// hasAnswered tells a command of runAsBackupUser that has failed from a machine that was not reached.
func hasAnswered(err error) bool { return err != nil && bus.CodeOf(err) == bus.Conflict }

func (h *Host) listFiles(ctx context.Context, command string, files map[string][]byte) (map[string]int64, error) {
	// A year of state backups, one each minute, has 25 MB of names.
	output := limitedBuffer{limit: 8 * maxStdoutBytes}
	if err := h.runAsBackupUser(ctx, command, files, &output); err != nil {
		return nil, err
	}
	sizes := map[string]int64{}
	for line := range strings.SplitSeq(output.String(), "\n") {
		number, name, _ := strings.Cut(line, " ")
		if size, err := strconv.ParseInt(number, 10, 64); err == nil {
			sizes[name] = size
		}
	}
	return sizes, nil
}

// runAsBackupUser runs a shell command in a directory with files, and copies its output to w for as long as that takes.
func (h *Host) runAsBackupUser(ctx context.Context, command string, files map[string][]byte, w io.Writer) error {
	words := []string{"backup_files", command}
	for name, data := range files {
		words = append(words, name, base64.StdEncoding.EncodeToString(data))
	}
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	answer := &answerWriter{to: w, stop: stop, preamble: []byte("\n")}
	answer.silence = time.AfterFunc(silenceTimeout, func() {
		stop(bus.E(bus.Conflict, "%s: the transfer stalled, and nothing has arrived for %s", h.Name, term.FormatDuration(silenceTimeout)))
	})
	defer answer.silence.Stop()
	stderr := limitedBuffer{limit: maxStderrBytes, discardOverflow: true}
	cmd := h.sshCommand(ctx, rootShellCommand)
	cmd.Stdin = h.scriptCalling(ctx, words)
	cmd.Stdout = answer
	cmd.Stderr = &stderr
	err := cmd.Run()
	switch code := cmd.ProcessState.ExitCode(); {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case !answer.hasBegun || code == exitSSHFailed:
		return h.commandError(ctx, "ssh", err, string(answer.preamble)+"\n"+stderr.String())
	case code != 0:
		said := strings.TrimSpace(stderr.String())
		lastLine := said[strings.LastIndexByte(said, '\n')+1:]
		return bus.E(bus.Conflict, "%s: %s", h.Name, cmp.Or(lastLine, "the command failed; check that this host is the expected node"))
	}
	return nil
}

// answerWriter passes on what follows the line "begin" of the node's script.
type answerWriter struct {
	to      io.Writer
	stop    context.CancelCauseFunc
	silence *time.Timer

	preamble []byte
	hasBegun bool
}

func (a *answerWriter) Write(p []byte) (n int, err error) {
	a.silence.Reset(silenceTimeout)
	answer := p
	if !a.hasBegun {
		a.preamble, answer, a.hasBegun = bytes.Cut(append(a.preamble, p...), []byte(beginMark))
	}
	if len(a.preamble) > maxStderrBytes {
		err = errOutputTooLarge
	} else {
		_, err = a.to.Write(answer)
	}
	if err != nil {
		a.stop(err)
	}
	return len(p), err
}
