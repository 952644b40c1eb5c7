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
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/internal/backup/backups"
	"unibus.internal/internal/wording"
)

// This file makes a node's scheduled full backups. A timer runs it every minute, and it does whatever is due.

const (
	// A failed step is retried after these intervals, or as soon as the settings change.
	backupRetryInterval = time.Hour
	copyRetryInterval   = 10 * time.Minute

	progressFile = ".progress"
	// maxReportedError limits the length of an error message, so that the reports of all nodes fit in one record.
	maxReportedError = 400
)

// ErrNoUsers means that the cluster is empty. It may be waiting to be restored, and its backup would displace the one
// that is needed for that.
var ErrNoUsers = errors.New("the cluster has no users yet, so there is nothing to back up")

// NotBegunError means that the cluster wasn't ready for a backup, for example after a boot. Such an attempt costs
// nothing, so the next run tries again.
type NotBegunError struct{ Err error }

func (e *NotBegunError) Error() string { return e.Err.Error() }

func (e *NotBegunError) Unwrap() error { return e.Err }

// Scheduler makes the full backups of one node, and uploads them off-site. Only one Scheduler may use a directory at a
// time: see [LockDir].
type Scheduler struct {
	Declaration *backups.Declaration
	Node, Dir   string
	// Settings is a digest of the declaration and the secrets. Destination is a digest of the upload command and the
	// secrets.
	Settings, Destination string
	IsForced              bool // make a backup even if none is due

	// Create writes a backup. It may return a NotBegunError, which may wrap ErrNoUsers.
	Create func(context.Context, Target) (Summary, error)
	Upload func(ctx context.Context, name string, file io.Reader, size int64) error
	// Report tells the cluster about the node's backups, and the newest complete one that it has uploaded, which may be
	// nil.
	Report func(ctx context.Context, report backups.NodeReport, offsite *bus.BackupInfo) error
	Now    func() time.Time
}

// progress is what a node remembers between runs. If it is lost, the newest backup is merely uploaded again.
type progress struct {
	Backup attempt `json:"backup"`
	Copy   attempt `json:"copy"`

	CopiedName string          `json:"copied_name"`
	CopiedTo   string          `json:"copied_to"`
	Offsite    *bus.BackupInfo `json:"offsite"`
}

// attempt records the last try of a step.
type attempt struct {
	At       time.Time `json:"at"`
	Settings string    `json:"settings"`
	Error    string    `json:"error"`
}

// Run makes a backup if one is due, uploads the newest backup if it hasn't been uploaded, and reports the result to the
// cluster. If the new backup fails, the previous one is still uploaded.
func (s Scheduler) Run(ctx context.Context) error {
	// A missing or unreadable progress file counts as empty.
	var state progress
	if data, err := os.ReadFile(filepath.Join(s.Dir, progressFile)); err == nil {
		_ = json.Unmarshal(data, &state)
	}

	var backupErr, copyErr error
	newest, _ := s.findNewest()
	isDue := newest.at.Before(s.Declaration.LastDue(s.Node, s.Now())) && s.mayRetry(state.Backup, backupRetryInterval)
	if isDue || s.IsForced {
		backupErr = s.runStep(&state, &state.Backup, func() error { return s.makeBackup(ctx) })
		newest, _ = s.findNewest()
		_ = s.report(ctx, state) // report early, because the upload may take hours; the final report returns any error
	}

	isCopied := state.CopiedName == newest.name && state.CopiedTo == s.Destination
	switch {
	case s.Declaration.Command == "" || newest.name == "" || isCopied:
		state.Copy = attempt{} // nothing to upload
	case s.IsForced || s.mayRetry(state.Copy, copyRetryInterval):
		copyErr = s.runStep(&state, &state.Copy, func() error { return s.uploadNewest(ctx, &state) })
	}

	// An empty cluster has nothing to back up, which is an error only if the backup was forced.
	if errors.Is(backupErr, ErrNoUsers) && !s.IsForced {
		backupErr = nil
	}
	return cmp.Or(backupErr, copyErr, s.report(ctx, state))
}

// mayRetry reports whether a step may run again. After a failure, it must wait for the given time or the backup
// interval, whichever is shorter, unless the settings have changed.
func (s Scheduler) mayRetry(last attempt, wait time.Duration) bool {
	hasWaited := s.Now().Sub(last.At).Abs() >= min(wait, s.Declaration.Interval())
	return last.Error == "" || last.Settings != s.Settings || hasWaited
}

// runStep runs step and saves its outcome in record, which points into state. The step is saved as failed until it has
// ended, so that a step which gets the process killed is reported, and not repeated every minute.
func (s Scheduler) runStep(state *progress, record *attempt, step func() error) error {
	*record = attempt{At: s.Now(), Settings: s.Settings, Error: "it was interrupted"}
	_ = s.saveProgress(state) // on a full disk, the step has the better error, and an upload still works
	err := step()

	// A step that was canceled, as by a reboot, or that never began isn't recorded as failed, so the next run repeats
	// it.
	record.At = s.Now()
	record.Error = ""
	isStopped := errors.Is(err, context.Canceled)
	if err != nil && !isStopped && !errors.As(err, new(*NotBegunError)) {
		record.Error = fmt.Sprintf("%.*s", maxReportedError, wording.OneLine(err.Error()))
	}
	return cmp.Or(err, s.saveProgress(state))
}

func (s Scheduler) saveProgress(p *progress) error {
	data, err := json.Marshal(p)
	if err != nil {
		return err
	}
	return localfile.Replace(filepath.Join(s.Dir, progressFile), data, 0o600)
}

// makeBackup writes a new backup into s.Dir, and removes old ones. An incomplete backup is kept, but returns an error.
func (s Scheduler) makeBackup(ctx context.Context) error {
	// Free space first. It may be taken by a killed run's file, or by backups beyond a limit that has been lowered.
	if _, err := removeTempFiles(s.Dir, func(time.Time) bool { return true }); err != nil { // no other run writes here
		return err
	}
	if _, err := Prune(s.Dir, s.Declaration.Keep, "" /* nothing written yet */, s.Now()); err != nil {
		return err
	}

	// Make sure that the new name sorts last.
	newest, _ := s.findNewest()
	name := FileName(latest(s.Now(), newest.at.Add(time.Second)))

	// An incomplete backup gets a name that says so. A large backup fails rather than use the last tenth of the disk.
	summary, err := s.Create(ctx, Target{Path: filepath.Join(s.Dir, name), NameIfIncomplete: true, LeavesTenthFree: true})
	if err != nil {
		return err
	}
	_, err = Prune(s.Dir, s.Declaration.Keep, summary.File, s.Now())
	return cmp.Or(err, summary.IncompleteError())
}

// uploadNewest uploads the newest backup. If that is incomplete, it first uploads the newest complete one, unless the
// destination has it already, because a recovery needs that.
func (s Scheduler) uploadNewest(ctx context.Context, state *progress) error {
	newest, complete := s.findNewest()
	isCompleteCopied := state.CopiedTo == s.Destination && state.Offsite != nil && state.Offsite.CreatedAt.Equal(complete.at)
	if complete.name != "" && complete.name != newest.name && !isCompleteCopied {
		if err := s.upload(ctx, state, complete); err != nil {
			return err
		}
	}
	return s.upload(ctx, state, newest)
}

// upload sends a stored backup to the off-site destination, and records that in state.
func (s Scheduler) upload(ctx context.Context, state *progress, file storedBackup) error {
	f, err := os.Open(filepath.Join(s.Dir, file.name))
	if err != nil {
		return err
	}
	defer f.Close() //nolint:errcheck // only read
	if err := s.Upload(ctx, nameOnNode(file.name, s.Node), f, file.size); err != nil {
		return err
	}

	state.CopiedName = file.name
	state.CopiedTo = s.Destination
	if file.isComplete() {
		state.Offsite = file.info(s.Node)
		state.Offsite.ReadBack = s.Declaration.Place != "" // a configured destination (Place) is read back after each upload
	}
	return nil
}

// report tells the cluster about the node's newest complete backup and its latest errors.
func (s Scheduler) report(ctx context.Context, p progress) error {
	_, complete := s.findNewest()
	return s.Report(ctx,
		backups.NodeReport{Newest: complete.info(s.Node), BackupError: p.Backup.Error, CopyError: p.Copy.Error}, p.Offsite)
}

// storedBackup is a backup file in the scheduler's directory. The zero value means none.
type storedBackup struct {
	name string
	at   time.Time
	size int64
}

func (b storedBackup) isComplete() bool {
	return !strings.HasSuffix(b.name, incompleteSuffix) && !strings.HasSuffix(b.name, partialSuffix)
}

func (b storedBackup) info(node string) *bus.BackupInfo {
	if b.name == "" {
		return nil
	}
	return &bus.BackupInfo{CreatedAt: b.at, Host: node, Bytes: b.size}
}

// findNewest returns the newest backup in s.Dir, and the newest complete one. It ignores backups that a wrong clock has
// dated in the future, because no other backup would become due after them.
func (s Scheduler) findNewest() (newest, complete storedBackup) {
	entries, _ := os.ReadDir(s.Dir) // on error, a backup becomes due, and fails with the reason
	for _, e := range entries {
		stamp, _, _ := strings.Cut(strings.TrimPrefix(e.Name(), "unibus-"), ".")
		at, nameErr := time.Parse(timeInName, stamp)
		info, err := e.Info()
		if cmp.Or(nameErr, err) != nil || !backupNamePattern.MatchString(e.Name()) || isFutureDated(e.Name(), s.Now()) {
			continue
		}

		// ReadDir sorts by name, and therefore by time.
		newest = storedBackup{e.Name(), at, info.Size()}
		if newest.isComplete() {
			complete = newest
		}
	}
	return newest, complete
}

// LockDir creates a backup directory if needed and locks it, waiting for any other process that has the lock. Close the
// result to unlock it.
func LockDir(dir string) (io.Closer, error) {
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return nil, fmt.Errorf("cannot create the backup directory: %w", err)
	}

	f, err := os.Open(dir)
	if err != nil {
		return nil, err
	}
	if err := localfile.Lock(f); err != nil {
		return nil, errors.Join(fmt.Errorf("cannot lock backup directory %s: %w", dir, err), f.Close())
	}
	return f, nil
}
