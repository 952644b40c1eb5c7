package pager

import (
	"bytes"
	"encoding/json"
	"errors"
	"io/fs"

	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/localfile"
)

// persistentState is the state that a pager saves in a local file, because it cannot get it from the cluster after a
// restart. It contains no secrets and no alert text. Losing it affects only warnings.
type persistentState struct {
	Roster    roster          // whom to tell if the cluster is down; its Room is empty if nobody is known
	Confirmed map[string]bool // the phones that have pressed a button, by ntfy.Server.PhoneID
	Announced map[string]bool // the keys of the notes that were sent, and still apply
}

func newPersistentState() persistentState {
	return persistentState{Confirmed: map[string]bool{}, Announced: map[string]bool{}}
}

// loadState reads p.persistent from the state file that an earlier run saved, if there is one. An unreadable file
// causes only a warning.
func (p *pager) loadState() {
	if p.opts.MemoryFile == "" {
		return
	}

	state := newPersistentState()
	raw, err := userfile.ReadFile(p.opts.MemoryFile, userfile.MaxFileSize)
	if err == nil {
		err = json.Unmarshal(userfile.NormalizeText(raw), &state)
	}

	switch {
	case errors.Is(err, fs.ErrNotExist): // first run
	case err != nil || state.Confirmed == nil || state.Announced == nil:
		p.WarnAlways("the pager's state file %s cannot be read, so the pager no longer knows which users have confirmed that their "+
			"phone receives pages", p.opts.MemoryFile)
	default:
		// Ignore a member list that was saved for another room or pager.
		if state.Roster.Room != p.opts.Room || state.Roster.Pager != p.api.Key() {
			state.Roster = roster{}
		}
		p.persistent = state
		p.lastSavedJSON = raw
	}
}

// saveState writes p.persistent to the pager's state file if it has changed. It warns only about the first failure.
func (p *pager) saveState() {
	p.saveMu.Lock()
	defer p.saveMu.Unlock()

	p.mu.Lock()
	raw, err := json.Marshal(p.persistent)
	p.mu.Unlock()
	if p.opts.MemoryFile == "" || bytes.Equal(raw, p.lastSavedJSON) {
		return
	}

	if err == nil {
		err = localfile.Replace(p.opts.MemoryFile, raw, 0o600)
	}
	if err == nil {
		p.lastSavedJSON = raw
	} else if !p.warnedSaveFailed {
		p.warnedSaveFailed = true
		p.WarnAlways("cannot save the pager's state, so after a restart it won't know the confirmed phones or whom to notify of an "+
			"outage: %v. Choose another file with --state", err)
	}
}
