// Package backups detects failed and overdue backups, by comparing the backup schedule on each node with the cluster's
// record of the backups that were made. The code calls a schedule a declaration. It is shared by unibusctl, which makes
// backups, and the membership service, which monitors them.
//
// None of this data affects access decisions. If the record can't be decoded, it is treated as empty, so backups are
// reported as missing.
package backups

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"
)

// DeclarationFile is the name of the backup schedule in a node's configuration directory. The file is empty or missing
// if no backups are scheduled.
const DeclarationFile = "backup.json"

// Declaration is the backup schedule from the inventory. It is the same on all nodes.
type Declaration struct {
	EveryMinutes int      `json:"every_minutes"`
	AtMinute     int      `json:"at_minute"` // minutes after midnight, UTC
	Nodes        []string `json:"nodes"`     // the nodes that make full backups; every node makes state backups
	Keep         int      `json:"keep"`
	Command      string   `json:"command,omitempty"`
	Recipients   []string `json:"recipients"`

	// Place is the backup destination. It is set if unibus generated Command, which then checks that each copy exists
	// after writing it.
	Place    string `json:"place,omitempty"`
	IsSpread bool   `json:"spread,omitempty"` // the nodes' backups are spread evenly over the interval

	WrittenAt time.Time `json:"-"` // the file's modification time
}

// ReadDeclaration reads the backup schedule at path. It returns nil if the file is missing or empty, which means that
// no backups are scheduled.
func ReadDeclaration(path string) (*Declaration, error) {
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, nil
	case err != nil:
		return nil, fmt.Errorf("read the backup schedule: %w", err)
	case info.Size() == 0:
		return nil, nil
	}

	data, err := os.ReadFile(path)
	if err != nil {
		return nil, fmt.Errorf("read the backup schedule: %w", err)
	}

	d := &Declaration{WrittenAt: info.ModTime()}
	if json.Unmarshal(data, d) != nil || d.EveryMinutes < 1 || d.Keep < 1 || len(d.Nodes) == 0 {
		return nil, fmt.Errorf("%s is not a valid backup schedule file", path)
	}
	return d, nil
}

// Interval returns the time between two full backups of a node.
func (d *Declaration) Interval() time.Duration { return time.Duration(d.EveryMinutes) * time.Minute }

// maxStagger is the delay between one node's backup and the next node's, so that they don't all read the streams at
// once.
const maxStagger = 40 * time.Minute

// LastDue returns the most recent time, up to now, at which node was scheduled to start a full backup. node must be in
// d.Nodes.
func (d *Declaration) LastDue(node string, now time.Time) time.Time {
	// The nodes start one after another, in the order of d.Nodes. They are either spread evenly over the interval, or
	// at most maxStagger apart.
	stagger := d.Interval() / time.Duration(len(d.Nodes))
	if !d.IsSpread {
		stagger = min(stagger, maxStagger)
	}

	// The node's backups are due at offset plus a multiple of the interval. Round now down to such a time.
	offset := time.Duration(d.AtMinute)*time.Minute + time.Duration(slices.Index(d.Nodes, node))*stagger
	return now.Add(-offset).Truncate(d.Interval()).Add(offset)
}
