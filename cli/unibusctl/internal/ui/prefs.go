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
	"unibus.internal/cli/unibusctl/internal/localfile"
)

// prefsStore keeps the read cursor of each durable room, drafts and settings in a file beside the identity.
// Browser storage would not work, because the origin changes with each run. Other processes of the same user may
// share the file. It is safe for concurrent use.
type prefsStore struct {
	path string

	mu          sync.Mutex
	fileExisted bool // the file existed, so a room that it lacks is entirely unread
	prefsFile
	saved          bool
	shortcutsDirty bool // Shortcuts has unsaved changes

	dirtyDrafts  map[bus.RoomID]bool   // rooms with an unsaved draft
	dirtyNotify  map[bus.RoomID]bool   // rooms with an unsaved notification setting
	rewound      map[bus.RoomID]bool   // rooms whose cursor was rewound and is not saved yet
	memoryDrafts map[bus.RoomID]string // drafts that stay in memory, such as those for encrypted rooms
}

// prefsFile is the JSON content of the web UI's preferences file.
type prefsFile struct {
	Read      map[bus.RoomID]uint64 `json:"read"`  // sequence of the newest message that was read
	Shortcuts string                `json:"keys"`  // "off" disables keyboard shortcuts of one key
	Nodes     map[string]string     `json:"nodes"` // names by API address, because a node that is down cannot report its name

	// ReadAt holds, for each room, a time by which all messages that the user has read had been stored. It is used to detect
	// that the room was restored from a backup.
	ReadAt map[bus.RoomID]time.Time `json:"read_at,omitempty"`

	Drafts map[bus.RoomID]string `json:"drafts,omitempty"` // unsent messages
	Notify map[bus.RoomID]bool   `json:"calls,omitempty"`  // rooms with notifications enabled
}

// maxDraftBytes limits a draft on disk, in bytes.
const maxDraftBytes = 64 << 10

// openPrefs loads the web UI's preferences from path. A missing file isn't an error.
func openPrefs(path string) (*prefsStore, error) {
	p := &prefsStore{
		path: path,
		Read: map[bus.RoomID]uint64{}, Nodes: map[string]string{},
		Drafts: map[bus.RoomID]string{}, Notify: map[bus.RoomID]bool{}, saved: true,
	}
	p.dirtyDrafts = map[bus.RoomID]bool{}
	p.dirtyNotify = map[bus.RoomID]bool{}
	p.memoryDrafts = map[bus.RoomID]string{}
	p.ReadAt = map[bus.RoomID]time.Time{}
	p.rewound = map[bus.RoomID]bool{}

	err := p.load()
	if errors.Is(err, fs.ErrNotExist) {
		return p, nil
	}
	if err != nil {
		return nil, bus.E(bus.Invalid, "cannot load the record of which messages you have read: %w", err).WithHint("mv %s %s", path, path+".damaged")
	}
	p.fileExisted = true
	return p, nil
}

// load merges the preferences file into p, keeping p's unsaved changes. If both have a read cursor for a room, the
// later one wins, unless p's was deliberately rewound.
func (p *prefsStore) load() error {
	data, err := os.ReadFile(p.path)
	if err != nil {
		return err
	}
	var onDisk prefsFile
	if err := json.Unmarshal(data, &onDisk); err != nil {
		return err
	}

	for id, seq := range onDisk.Read {
		current, known := p.Read[id]
		isLater := !known || seq > current
		if isLater && !p.rewound[id] {
			p.Read[id] = seq
			p.ReadAt[id] = onDisk.ReadAt[id]
		}
	}

	for url, node := range onDisk.Nodes {
		if p.Nodes[url] == "" {
			p.Nodes[url] = node
		}
	}

	if !p.shortcutsDirty {
		p.Shortcuts = onDisk.Shortcuts
	}
	p.Drafts = mergeByRoom(onDisk.Drafts, p.Drafts, p.dirtyDrafts)
	p.Notify = mergeByRoom(onDisk.Notify, p.Notify, p.dirtyNotify)
	return nil
}

// mergeByRoom returns the per-room values in onDisk, overridden by those in local for each room that dirty marks as changed.
func mergeByRoom[T any](onDisk, local map[bus.RoomID]T, dirty map[bus.RoomID]bool) map[bus.RoomID]T {
	out := map[bus.RoomID]T{}
	for id, v := range onDisk {
		if !dirty[id] {
			out[id] = v
		}
	}
	for id, v := range local {
		if dirty[id] {
			out[id] = v
		}
	}
	return out
}

func (p *prefsStore) draft(id bus.RoomID) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return cmp.Or(p.memoryDrafts[id], p.Drafts[id])
}

// setDraft stores a room's unsent message. A draft lives in one of two maps: p.Drafts, which is saved to disk, or
// p.memoryDrafts, which isn't. It goes to disk only if persist is true and it fits in maxDraftBytes.
func (p *prefsStore) setDraft(id bus.RoomID, text string, persist bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	// First update the memory map.
	delete(p.memoryDrafts, id)
	if !persist || len(text) > maxDraftBytes {
		p.memoryDrafts[id] = text
		text = "" // the disk must have no draft for this room
	}

	// Then update the disk map. From here on, text is what the disk should have, and "" means no entry.
	if p.Drafts[id] == text {
		return
	}
	p.Drafts[id] = text
	if text == "" {
		delete(p.Drafts, id)
	}

	// Mark the change for the next save.
	p.dirtyDrafts[id] = true
	p.saved = false
}

func (p *prefsStore) notifyEnabled(id bus.RoomID) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.Notify[id]
}

// setNotify enables or disables notifications for a room.
func (p *prefsStore) setNotify(id bus.RoomID, on bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.Notify[id] = on
	p.dirtyNotify[id] = true
	p.saved = false
}

// lastReadSeq returns the sequence number of the newest message that the user has read in a room. known is false on the web UI's
// first run, when all existing messages should be treated as read.
func (p *prefsStore) lastReadSeq(id bus.RoomID) (seq uint64, known bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	seq, hasCursor := p.Read[id]
	return seq, hasCursor || p.fileExisted
}

func (p *prefsStore) lastReadTime(id bus.RoomID) time.Time {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.ReadAt[id]
}

// rewind moves a room's read cursor back to seq, after the room was restored from a backup.
func (p *prefsStore) rewind(id bus.RoomID, seq uint64) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.Read[id] = seq
	p.rewound[id] = true
	p.saved = false
}

// advance moves a room's read cursor forward to seq. at is a time by which that message had been stored.
func (p *prefsStore) advance(id bus.RoomID, seq uint64, at time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if old, hasCursor := p.Read[id]; !hasCursor || seq > old {
		p.Read[id] = seq
		p.ReadAt[id] = at
		p.saved = false
	}
}

// nodeName returns the remembered name of the node at an API address. If node is not empty, it first remembers that as
// the name.
func (p *prefsStore) nodeName(url, node string) string {
	p.mu.Lock()
	defer p.mu.Unlock()
	if node != "" && p.Nodes[url] != node {
		p.Nodes[url] = node
		p.saved = false
	}
	return p.Nodes[url]
}

func (p *prefsStore) shortcuts() string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.Shortcuts
}

func (p *prefsStore) setShortcuts(keys string) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.Shortcuts = keys
	p.shortcutsDirty = true
	p.saved = false
}

// save writes unsaved preferences to disk, after merging in any changes that other processes have made to the file.
func (p *prefsStore) save() error {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.saved {
		return nil
	}

	// Lock the directory, because the file itself is replaced, so a lock on it would protect nothing.
	if dir, err := os.Open(filepath.Dir(p.path)); err == nil {
		defer dir.Close()       //nolint:errcheck // it is only read, and closing it releases the lock
		_ = localfile.Lock(dir) // without locking, another process's last update may be lost
	}

	_ = p.load() // a missing or corrupt file is simply rewritten
	data, err := json.Marshal(p.prefsFile)
	if err != nil {
		return err
	}
	if err := localfile.Replace(p.path, data, 0o600); err != nil {
		return fmt.Errorf("cannot save the record of which messages you have read: %w", err)
	}

	clear(p.rewound)
	p.saved = true
	p.shortcutsDirty = false
	p.dirtyDrafts = map[bus.RoomID]bool{}
	p.dirtyNotify = map[bus.RoomID]bool{}
	return nil
}
