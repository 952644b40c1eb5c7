package rebuild

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/cli/unibusctl/internal/ops/install"
	"unibus.internal/cli/unibusctl/internal/ops/recovery"
)

// Progress is what a resumed `recovery restore` needs to know about the earlier run.
type Progress struct {
	LostBy time.Time `json:"lost_by"` // the lost cluster made no backup after this time
	// FutureDated lists the lost cluster's backups that a wrong clock has dated after LostBy.
	FutureDated []string `json:"future_dated,omitempty"`
	IsRestored  bool     `json:"restored"`

	OldCluster OldCluster `json:"old_cluster,omitempty"`
}

// withoutOwnBackups returns list without the backups that the half-restored cluster has uploaded since the restore
// first began. The first run removes nothing, and records in p what later runs need to recognize those backups.
func (p *Progress) withoutOwnBackups(list []*recovery.Candidate, now time.Time) []*recovery.Candidate {
	// On the first run, note the time: the lost cluster made no backup after it. Also note its backups that a wrong
	// clock has dated later, so that they aren't mistaken for new ones.
	if p.LostBy.IsZero() {
		p.LostBy = now
		for _, c := range list {
			if c.CreatedAt.After(now) {
				p.FutureDated = append(p.FutureDated, filepath.Base(c.Name))
			}
		}
	}

	return slices.DeleteFunc(list, func(c *recovery.Candidate) bool {
		return c.CreatedAt.After(p.LostBy) && !slices.Contains(p.FutureDated, filepath.Base(c.Name))
	})
}

// ProgressFile returns the path of the file that holds r.Progress. It exists from just before the hosts are first
// changed until the restore finishes. Without it, a cluster that has started is left alone.
func (r *Restore) ProgressFile() string {
	return install.UnfinishedRestoreFile(r.Files.Inventory)
}

// loadProgress reads r.Progress from an interrupted run, if there was one.
func (r *Restore) loadProgress() error {
	data, err := os.ReadFile(r.ProgressFile())
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return bus.E(bus.Invalid, "cannot read %s: %w", r.ProgressFile(), err)
	}
	if err := json.Unmarshal(data, &r.Progress); err != nil {
		return bus.E(bus.Invalid, "cannot read %s: %w", r.ProgressFile(), err)
	}
	return nil
}

func (r *Restore) SaveProgress() error {
	data, err := json.Marshal(r.Progress)
	if err != nil {
		return err
	}
	return localfile.Replace(r.ProgressFile(), data, 0o644)
}
