package backup

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
	"unibus.internal/internal/backups"
)

// This file makes a node's declared full backups. A timer calls it every minute, and it does what is due.

const (
	// A failed step is repeated after these times, or as soon as the settings change.
	backupRetryInterval = time.Hour
	copyRetryInterval   = 10 * time.Minute

	progressFile = ".progress"
	// maxReportedError keeps the reports of all nodes within one record.
	maxReportedError = 400
)

// ErrNoUsers says that a cluster is empty. It may await its restore, and its backup would displace the one that is needed for that.
var ErrNoUsers = errors.New("the cluster has no users yet, so there is nothing to back up")

// NotBegunError says that the cluster was not ready for a backup, as after a boot. That costs nothing, so the next run tries again.
type NotBegunError struct{ Err error }

func (e *NotBegunError) Error() string { return e.Err.Error() }

func (e *NotBegunError) Unwrap() error { return e.Err }

// Scheduler makes the full backups of one node, and copies them off the site. Only one may use a directory at a time: see [LockDir].
type Scheduler struct {
	Declaration *backups.Declaration
	Node, Dir   string
	// Settings is a digest of the declaration and the secrets, and Destination one of the command and the secrets.
	Settings, Destination string
	IsForced              bool // make a backup although none is due

	// Create writes a backup. It may return a NotBegunError, also for ErrNoUsers.
	Create func(context.Context, Target) (Summary, error)
	Upload func(ctx context.Context, name string, file io.Reader, size int64) error
	// Report tells the cluster the node's state, and the newest complete backup that it has copied, which may be nil.
	Report func(ctx context.Context, report backups.NodeReport, offsite *bus.BackupInfo) error
	Now    func() time.Time
}

// progress is what a node remembers between runs. Without it, the newest backup is only copied again.
type progress struct {
	Backup attempt `json:"backup"`
	Copy   attempt `json:"copy"`

	CopiedName string          `json:"copied_name"`
	CopiedTo   string          `json:"copied_to"`
	Offsite    *bus.BackupInfo `json:"offsite"`
}

// attempt is the last try of a step.
type attempt struct {
	At       time.Time `json:"at"`
	Settings string    `json:"settings"`
	Error    string    `json:"error"`
}

// Run does what is due. A failed backup does not keep the one before it from being copied.
func (s Scheduler) Run(ctx context.Context) error {
	var p progress
	if data, err := os.ReadFile(filepath.Join(s.Dir, progressFile)); err == nil {
		_ = json.Unmarshal(data, &p)
	}
	var backupErr, copyErr error
	newest, _ := s.findNewest()
	isDue := newest.at.Before(s.Declaration.LastDue(s.Node, s.Now())) && s.mayRetry(p.Backup, backupRetryInterval)
	if isDue || s.IsForced {
		backupErr = s.try(&p, &p.Backup, func() error { return s.makeBackup(ctx) })
		newest, _ = s.findNewest()
		_ = s.report(ctx, p) // the copy may take hours; the report after it has the error
	}
	isCopied := p.CopiedName == newest.name && p.CopiedTo == s.Destination
	switch {
	case s.Declaration.Command == "" || newest.name == "" || isCopied:
		p.Copy = attempt{}
	case s.IsForced || s.mayRetry(p.Copy, copyRetryInterval):
		copyErr = s.try(&p, &p.Copy, func() error { return s.copy(ctx, &p, newest) })
	}
	if errors.Is(backupErr, ErrNoUsers) && !s.IsForced {
		backupErr = nil
	}
	return cmp.Or(backupErr, copyErr, s.report(ctx, p))
}

func (s Scheduler) mayRetry(last attempt, wait time.Duration) bool {
	hasWaited := s.Now().Sub(last.At).Abs() >= min(wait, s.Declaration.Interval())
	return last.Error == "" || last.Settings != s.Settings || hasWaited
}

// try runs a step, and notes its result in a. The step counts as failed until it has ended, so that one which gets the process
// killed is reported, and not repeated every minute.
func (s Scheduler) try(p *progress, a *attempt, step func() error) error {
	*a = attempt{At: s.Now(), Settings: s.Settings, Error: "it was interrupted"}
	_ = s.save(p) // on a full disk the step has the better error, and a copy still works
	err := step()
	a.At = s.Now()
	a.Error = ""
	isStopped := errors.Is(err, context.Canceled) // as by a reboot, after which it begins again
	if err != nil && !isStopped && !errors.As(err, new(*NotBegunError)) {
		a.Error = fmt.Sprintf("%.*s", maxReportedError, term.OneLine(err.Error()))
	}
	return cmp.Or(err, s.save(p))
}

func (s Scheduler) save(p *progress) error {
	data, err := json.Marshal(p)
	if err != nil {
		return err
	}
	return term.WriteFile(filepath.Join(s.Dir, progressFile), data, 0o600, true)
}

func (s Scheduler) makeBackup(ctx context.Context) error {
	// The space may be taken by a killed run's file, or by backups beyond a number that was lowered since.
	if err := s.prune(); err != nil {
		return err
	}
	newest, _ := s.findNewest()
	name := FileName(latest(s.Now(), newest.at.Add(time.Second)))
	summary, err := s.Create(ctx, Target{Path: filepath.Join(s.Dir, name), NameIfIncomplete: true, LeavesTenthFree: true})
	if err != nil {
		return err
	}
	return cmp.Or(s.prune(), summary.IncompleteError())
}

func (s Scheduler) prune() error {
	keep := s.Declaration.Keep
	newest, _ := s.findNewest()
	if newest.name == "" { // the clock may be far behind, and Prune counts a newest one in any case
		keep++
	}
	// No other run writes here, so every temporary file is abandoned.
	_, err := Prune(s.Dir, keep, newest.name, s.Now().Add(2*abandonedAfter))
	return err
}

func (s Scheduler) copy(ctx context.Context, p *progress, b storedBackup) error {
	f, err := os.Open(filepath.Join(s.Dir, b.name))
	if err != nil {
		return err
	}
	defer f.Close() //nolint:errcheck // only read
	if err := s.Upload(ctx, nameOnNode(b.name, s.Node), f, b.size); err != nil {
		return err
	}
	p.CopiedName = b.name
	p.CopiedTo = s.Destination
	if b.isComplete() {
		p.Offsite = b.info(s.Node)
		p.Offsite.ReadBack = s.Declaration.Place != ""
	}
	return nil
}

func (s Scheduler) report(ctx context.Context, p progress) error {
	_, complete := s.findNewest()
	return s.Report(ctx, backups.NodeReport{Newest: complete.info(s.Node), BackupError: p.Backup.Error, CopyError: p.Copy.Error}, p.Offsite)
}

// storedBackup is a file of the directory. The zero value stands for none.
type storedBackup struct {
	name string
	at   time.Time
	size int64
}

func (b storedBackup) isComplete() bool { return !strings.HasSuffix(b.name, incompleteSuffix) }

func (b storedBackup) info(node string) *bus.BackupInfo {
	if b.name == "" {
		return nil
	}
	return &bus.BackupInfo{CreatedAt: b.at, Host: node, Bytes: b.size}
}

// findNewest returns the newest backup, and the newest complete one. It passes over those that a wrong clock has dated in the
// future, after which no other would be due.
func (s Scheduler) findNewest() (newest, complete storedBackup) {
	entries, _ := os.ReadDir(s.Dir) // then a backup is due, which fails with the reason
	for _, e := range entries {
		stamp, _, _ := strings.Cut(strings.TrimPrefix(e.Name(), "unibus-"), ".")
		at, nameErr := time.Parse(timeInName, stamp)
		info, err := e.Info()
		if cmp.Or(nameErr, err) != nil || !backupNamePattern.MatchString(e.Name()) || at.Sub(s.Now()) > time.Minute {
			continue
		}
		newest = storedBackup{e.Name(), at, info.Size()}
		if newest.isComplete() {
			complete = newest
		}
	}
	return newest, complete
}

// LockDir makes a directory of backups, and waits until no other process has locked it. Closing the result ends the lock.
func LockDir(dir string) (io.Closer, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("cannot create the backup directory: %w", err)
	}
	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	if err := term.LockFile(f); err != nil {
		return nil, errors.Join(fmt.Errorf("cannot lock backup directory %s: %w", dir, err), f.Close())
	}
	return f, nil
}
