package pager

import (
	"bytes"
	"encoding/json"
	"errors"
	"io/fs"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/term"
)

// memory is the state that a pager saves in a local file, because it cannot get it from the cluster after a restart. It
// contains no secrets and no alert text. Losing it affects only warnings.
type memory struct {
	Roster    roster          // whom to tell if the cluster is down; its Room is empty if nobody is known
	Confirmed map[string]bool // the phones that have pressed a button, by ntfy.Server.PhoneID
	Announced map[string]bool // the keys of the notes that were sent, and still apply
}

func newMemory() memory { return memory{Confirmed: map[string]bool{}, Announced: map[string]bool{}} }

// load reads p.memory from the state file that an earlier run saved, if there is one.
func (p *pager) load() {
	if p.opts.MemoryFile == "" {
		return
	}
	m := newMemory()
	raw, err := bus.ReadFile(p.opts.MemoryFile, bus.MaxFileSize)
	if err == nil {
		err = json.Unmarshal(bus.NormalizeText(raw), &m)
	}
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil || m.Confirmed == nil || m.Announced == nil:
		p.WarnAlways("the pager's state file %s cannot be read, so the pager no longer knows which users have confirmed that their "+
			"phone receives pages", p.opts.MemoryFile)
	default:
		if m.Roster.Room != p.opts.Room || m.Roster.Pager != p.api.Key() {
			m.Roster = roster{}
		}
		p.memory = m
		p.saved = raw
	}
}

// save writes p.memory to the pager's state file if it has changed.
func (p *pager) save() {
	p.saveMu.Lock()
	defer p.saveMu.Unlock()
	p.mu.Lock()
	raw, err := json.Marshal(p.memory)
	p.mu.Unlock()
	if p.opts.MemoryFile == "" || bytes.Equal(raw, p.saved) {
		return
	}
	if err == nil {
		err = term.WriteFile(p.opts.MemoryFile, raw, 0o600, true)
	}
	if err == nil {
		p.saved = raw
	} else if !p.hasWarned {
		p.hasWarned = true
		p.WarnAlways("cannot save the pager's state, so after a restart it won't know the confirmed phones or whom to notify of an "+
			"outage: %v. Choose another file with --state", err)
	}
}
