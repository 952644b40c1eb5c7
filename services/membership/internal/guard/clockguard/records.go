package clockguard

import (
	"encoding/json"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"unibus.internal/internal/atomicfile"
)

// The files in Guard.Dir. The manual tells operators to create the first and to delete the second.
const (
	overrideFile = "trust-clock"
	incidentFile = "clock-incident.json"
	holdFile     = "clock-hold.json"
)

// incidentRetention is how long an incident is reported.
const incidentRetention = 24 * time.Hour

// OverridePath returns the file whose existence turns the guard off.
func (g Guard) OverridePath() string { return filepath.Join(g.Dir, overrideFile) }

// IncidentPath returns the file whose removal dismisses the Incident.
func (g Guard) IncidentPath() string { return filepath.Join(g.Dir, incidentFile) }

// IsOverridden reports whether the operator trusts this node's clock, whatever the other nodes say.
func (g Guard) IsOverridden() bool {
	_, err := os.Stat(g.OverridePath())
	return g.Dir != "" && err == nil
}

// LastHold returns the skew for which the guard last killed or blocked the server, or nil if it has admitted the server
// since.
func (g Guard) LastHold() *Skew { return g.read(holdFile) }

// Hold is like LastHold, but returns nil if that verdict is old, or the clock has since been corrected by a large jump.
func (g Guard) Hold() *Skew {
	if s := g.LastHold(); s != nil && g.Now().Sub(s.At).Abs() < holdTimeout {
		return s
	}
	return nil
}

// Incident returns the last large skew with which the server has run, however briefly, or nil. It must be recent by
// either the local clock or the peers', because it isn't known which of them was corrected.
func (g Guard) Incident() *Skew {
	if s := g.read(incidentFile); s != nil && min(g.Now().Sub(s.PeerTime()).Abs(), g.Now().Sub(s.At).Abs()) < incidentRetention {
		return s
	}
	return nil
}

// PeerTime returns when the skew was found, by the clocks of the other nodes.
func (s Skew) PeerTime() time.Time { return s.At.Add(-s.Ahead) }

// read returns the skew stored in the named file in g.Dir, or nil if the file is missing or invalid.
func (g Guard) read(name string) *Skew {
	var s Skew
	data, err := os.ReadFile(filepath.Join(g.Dir, name))
	if g.Dir == "" || err != nil || json.Unmarshal(data, &s) != nil {
		return nil
	}
	return &s
}

// write atomically stores value, as JSON, in the named file in g.Dir.
func (g Guard) write(name string, value any) error {
	data, err := json.Marshal(value)
	if err != nil {
		return err
	}

	if err := os.MkdirAll(g.Dir, 0o700); err != nil {
		return err
	}

	// The membership service must be able to read the file.
	return atomicfile.Write(filepath.Join(g.Dir, name), data, 0o644, atomicfile.SyncNothing)
}

func (g Guard) remove(name string) error {
	if err := os.Remove(filepath.Join(g.Dir, name)); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
