package streamcopy

import (
	"encoding/json"
	"errors"
	"io/fs"
	"sync"
	"time"

	"unibus.internal/bus"
	"unibus.internal/bus/wire/userfile"
	"unibus.internal/cli/unibusctl/internal/localfile"
	"unibus.internal/internal/natsd/jsapi"
	"unibus.internal/internal/natsd/stream"
)

// Ledger is a local file that records which streams of one account have been copied, and the state of both sides at
// that time. It contains names and numbers, but nothing of any message. Without it, a stream that a rehearsal has
// copied is copied again, and a final copy is never replaced.
//
// This can't be kept in the streams' metadata, because nats-server would then reject an application that creates its
// stream each time it starts.
type Ledger struct {
	path string

	mu      sync.Mutex
	records map[string]record
}

// record is the ledger's entry for a copy that has been verified.
type record struct {
	Old  fingerprint `json:"old"`  // before its messages were read
	Copy fingerprint `json:"copy"` // when it was read back, and again when it got its own settings
	// LastStored is the time of the message with the last sequence, if the copy had that message.
	LastStored time.Time `json:"last_stored,omitzero"`
	// CanBeFinal is true if the final run may activate this copy instead of making a new one. Earlier releases wrote
	// can_be_final, which is ignored because their copies have replicas with different identities.
	CanBeFinal bool     `json:"can_be_opened"`
	IsActive   bool     `json:"active"`
	Notes      []string `json:"notes,omitempty"`
	// Changes are the settings in which the active copy differs from the old stream.
	Changes       jsapi.Fields `json:"changes"`
	KeepsReplicas bool         `json:"keeps_replicas,omitempty"`
	Took          copyTime     `json:"took,omitzero"`
	// PendingPositions holds, by share name, the positions for shared consumers in other accounts that couldn't be set yet,
	// because their streams haven't been copied.
	PendingPositions map[string]sharedPosition `json:"unplaced,omitempty"`
}

// describes reports whether s is the recorded copy, and not a later stream of its name.
func (r record) describes(s *streamInfo) bool {
	age := s.Created.Sub(r.Copy.Created)
	hasOtherLast := s.State.LastSeq == r.Copy.LastSeq && s.State.Messages > 0 && !r.LastStored.IsZero() && !s.State.LastTime.Equal(r.LastStored)
	return age > -creationTolerance && age < stream.ClockTolerance && !hasOtherLast
}

// OpenLedger reads the ledger at path. A missing file gives an empty ledger.
func OpenLedger(path string) (*Ledger, error) {
	l := &Ledger{path: path}
	data, err := userfile.ReadFile(path, userfile.MaxFileSize)
	if err == nil {
		err = json.Unmarshal(data, &l.records)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, bus.E(bus.Invalid, "cannot read the list of earlier copies in %s: %w", path, err).
			WithHint("remove that file. migrate copy will then reject the streams that a --final run has copied. Those are finished, " +
				"so select only the others with --stream")
	}

	if l.records == nil {
		l.records = map[string]record{}
	}
	return l, nil
}

// find returns the record of the unibus stream s. It returns false if s is nil, has no record, or isn't the stream that
// was recorded under its name.
func (l *Ledger) find(s *streamInfo) (record, bool) {
	if s == nil {
		return record{}, false
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	r, ok := l.records[s.name()]
	if !ok || !r.describes(s) {
		return record{}, false
	}
	return r, true
}

func (l *Ledger) put(name string, r record) error {
	return l.update(func() { l.records[name] = r })
}

func (l *Ledger) remove(name string) error {
	return l.update(func() { delete(l.records, name) })
}

// update calls edit to change the records under the lock, and then saves the ledger.
func (l *Ledger) update(edit func()) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	edit()

	data, err := json.Marshal(l.records)
	if err != nil {
		return bus.E(bus.Invalid, "cannot save the record of copied streams: %w", err)
	}
	if err := localfile.Replace(l.path, data, 0o600); err != nil {
		return bus.E(bus.Invalid, "cannot save the record of copied streams: %w", err)
	}
	return nil
}
