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

// DeclarationFile is the name of the declaration in a node's directory of configuration. It is empty or missing if there is none.
const DeclarationFile = "backup.json"

// Declaration is what the inventory says about backups. It is the same on all nodes.
type Declaration struct {
	EveryMinutes int      `json:"every_minutes"`
	AtMinute     int      `json:"at_minute"` // after midnight, UTC
	Nodes        []string `json:"nodes"`     // those that make full backups; all make state backups
	Keep         int      `json:"keep"`
	Command      string   `json:"command,omitempty"`
	Recipients   []string `json:"recipients"`

	// Place is set if Command is generated, and looks for each copy after it has written it. A release that does not know
	// this field runs the same command.
	Place    string `json:"place,omitempty"`
	IsSpread bool   `json:"spread,omitempty"` // the nodes divide the interval evenly

	WrittenAt time.Time `json:"-"`
}

// ReadDeclaration returns nil if no backups are declared.
func ReadDeclaration(path string) (*Declaration, error) {
	info, err := os.Stat(path)
	if errors.Is(err, fs.ErrNotExist) || (err == nil && info.Size() == 0) {
		return nil, nil
	}
	var data []byte
	if err == nil {
		data, err = os.ReadFile(path)
	}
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

// maxStagger is the time between the backups of two nodes, so that they do not read all streams at once.
const maxStagger = 40 * time.Minute

// LastDue returns the latest time up to now at which one of d.Nodes was to begin a full backup.
func (d *Declaration) LastDue(node string, now time.Time) time.Time {
	stagger := d.Interval() / time.Duration(len(d.Nodes))
	if !d.IsSpread {
		stagger = min(stagger, maxStagger)
	}
	offset := time.Duration(d.AtMinute)*time.Minute + time.Duration(slices.Index(d.Nodes, node))*stagger
	return now.Add(-offset).Truncate(d.Interval()).Add(offset)
}
