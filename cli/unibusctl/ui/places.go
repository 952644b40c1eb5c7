package ui

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/term"
)

// prefsStore keeps the read cursor of each durable room, drafts and settings in a file beside the identity.
// Browser storage would not work, because the origin changes with each run. Other processes of the same user may
// share the file. It is safe for concurrent use.
type places struct {
	path string

	mu    sync.Mutex
	known bool // the file existed, so a room that it lacks is entirely unread
	marks
	saved bool
	keyed bool // Shortcuts has unsaved changes

	drafted map[bus.RoomID]bool   // rooms with an unsaved draft
	called  map[bus.RoomID]bool   // rooms with an unsaved notification setting
	rewound map[bus.RoomID]bool   // rooms whose cursor was rewound and is not saved yet
	sealed  map[bus.RoomID]string // drafts that stay in memory, such as those for encrypted rooms
}

// marks is the content of the file.
type marks struct {
	Read  map[bus.RoomID]uint64 `json:"read"`  // sequence of the newest message that was read
	Keys  string                `json:"keys"`  // "off" disables keyboard shortcuts of one key
	Nodes map[string]string     `json:"nodes"` // names by API address, because a node that is down cannot report its name

	// ReadAt is a time by which the room had stored every read message. It is used to detect a restore.
	ReadAt map[bus.RoomID]time.Time `json:"read_at,omitempty"`

	Drafts map[bus.RoomID]string `json:"drafts,omitempty"` // unsent messages
	Calls  map[bus.RoomID]bool   `json:"calls,omitempty"`  // rooms with notifications enabled
}

// mostDraft limits a draft on disk, in bytes.
const mostDraft = 64 << 10

func openPlaces(path string) (*places, error) {
	p := &places{path: path, marks: marks{Read: map[bus.RoomID]uint64{}, Nodes: map[string]string{}, Drafts: map[bus.RoomID]string{}, Calls: map[bus.RoomID]bool{}}, saved: true}
	p.drafted, p.called, p.sealed = map[bus.RoomID]bool{}, map[bus.RoomID]bool{}, map[bus.RoomID]string{}
	p.ReadAt, p.rewound = map[bus.RoomID]time.Time{}, map[bus.RoomID]bool{}
	err := p.load()
	if errors.Is(err, fs.ErrNotExist) {
		return p, nil
	}
	if err != nil {
		return nil, bus.E(bus.Invalid, "what you have read is not known: %w", err).WithHint("rm %s", path)
	}
	p.known = true
	return p, nil
}

// load merges the file into memory. Of two read cursors the later one wins.
func (p *places) load() error {
	data, err := os.ReadFile(p.path)
	if err != nil {
		return err
	}
	var there marks
	if err := json.Unmarshal(data, &there); err != nil {
		return err
	}
	for id, seq := range there.Read {
		if here, known := p.Read[id]; !p.rewound[id] && (!known || seq > here) {
			p.Read[id], p.ReadAt[id] = seq, there.ReadAt[id]
		}
	}
	for url, node := range there.Nodes {
		if p.Nodes[url] == "" {
			p.Nodes[url] = node
		}
	}
	if !p.keyed {
		p.Keys = there.Keys
	}
	p.Drafts, p.Calls = merged(there.Drafts, p.Drafts, p.drafted), merged(there.Calls, p.Calls, p.called)
	return nil
}

// mergeByRoom returns the values on disk, overridden by the local values of the dirty rooms.
func merged[T any](there, here map[bus.RoomID]T, set map[bus.RoomID]bool) map[bus.RoomID]T {
	out := map[bus.RoomID]T{}
	for id, v := range there {
		if !set[id] {
			out[id] = v
		}
	}
	for id, v := range here {
		if set[id] {
			out[id] = v
		}
	}
	return out
}

func (p *places) draft(id bus.RoomID) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return cmp.Or(p.sealed[id], p.Drafts[id])
}

// setDraft stores a room's draft, and writes it to disk only if persist is true.
func (p *places) setDraft(id bus.RoomID, text string, keep bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.sealed, id)
	if !keep || len(text) > mostDraft {
		p.sealed[id], text = text, ""
	}
	if p.Drafts[id] == text {
		return
	}
	if p.Drafts[id] = text; text == "" {
		delete(p.Drafts, id)
	}
	p.drafted[id], p.saved = true, false
}

func (p *places) calls(id bus.RoomID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.Calls[id]
}

// setNotify enables or disables notifications for a room.
func (p *places) setCalls(id bus.RoomID, on bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.Calls[id], p.called[id], p.saved = on, true, false
}

// of returns the read position of a room. known is false if the page runs for the
// first time: then all existing messages count as read.
func (p *places) of(id bus.RoomID) (seq uint64, known bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	seq, there := p.Read[id]
	return seq, there || p.known
}

func (p *places) timeOf(id bus.RoomID) time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.ReadAt[id]
}

// rewind moves a read position back, after a restore.
func (p *places) rewind(id bus.RoomID, seq uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.Read[id], p.rewound[id], p.saved = seq, true, false
}

// moveAt moves a read position forward. See prefsFile.ReadAt for at.
func (p *places) moveAt(id bus.RoomID, seq uint64, at time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if old, there := p.Read[id]; !there || seq > old {
		p.Read[id], p.ReadAt[id], p.saved = seq, at, false
	}
}

// name returns the name of the node at an API address. If node is not empty, it stores
// that name first.
func (p *places) name(url, node string) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if node != "" && p.Nodes[url] != node {
		p.Nodes[url], p.saved = node, false
	}
	return p.Nodes[url]
}

func (p *places) keys() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.Keys
}

func (p *places) setKeys(keys string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.Keys, p.keyed, p.saved = keys, true, false
}

// save merges with the file on disk and rewrites it, if anything has changed.
func (p *places) save() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.saved {
		return nil
	}
	if folder, err := os.Open(filepath.Dir(p.path)); err == nil { // the file itself is replaced, so its lock would protect nothing
		defer folder.Close()  //nolint:errcheck // it is only read, and closing it releases the lock
		_ = term.Lock(folder) // without locking, another process's last update may be lost
	}
	_ = p.load() // a file that is gone or damaged is written anew
	data, err := json.Marshal(p.marks)
	if err == nil {
		err = term.WriteFile(p.path, data, 0o600, true)
	}
	if err != nil {
		return fmt.Errorf("keep what was read: %w", err)
	}
	clear(p.rewound)
	p.saved, p.keyed, p.drafted, p.called = true, false, map[bus.RoomID]bool{}, map[bus.RoomID]bool{}
	return nil
}
