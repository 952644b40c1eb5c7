package applied

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/cli/unibusctl/internal/ops/remote"
)

// Path is where a node keeps its Record. The group unibus-backup may read it.
const Path = remote.EtcDir + "/applied.json"

const (
	recordVersion = 1
	maxHistory    = 100 // revisions; the audit log has the older ones
	maxFormer     = 50  // values of one item
)

// Record is what was last applied to a cluster. It holds no key. A nil *Record stands for a cluster that has none yet.
//
// It is written before the files that it describes, so that an interrupted change is guarded too.
type Record struct {
	Version int `json:"version"`
	Files
	Items Items `json:"items"`
	// Former has the replaced values of keys, CAs and programs. Git brings a directory the newest seen file, but not these.
	Former  map[Item][]string `json:"former"`
	History []Revision        `json:"history"` // the oldest first; never empty
}

// Revision is one change of a Record.
type Revision struct {
	Number  int       `json:"revision"`
	At      time.Time `json:"at"`
	By      string    `json:"by"`
	Command string    `json:"command"`
	Changes []Change  `json:"changes"`
	// Activates is set if the command also reloads and restarts. If it is interrupted, the next such command takes up its changes.
	Activates bool `json:"activates"`
}

func (r Revision) String() string {
	return fmt.Sprintf("revision %d, by %s on %s", r.Number, r.By, r.At.UTC().Format("2006-01-02 15:04 UTC"))
}

// Parse reads a record. The error is bus.Conflict if a later release has written it, and bus.Invalid if it is damaged.
func Parse(data []byte) (*Record, error) {
	var r Record
	err := json.Unmarshal(data, &r)
	switch {
	case r.Version > recordVersion:
		return nil, bus.E(bus.Conflict, "cannot read the record of applied changes, because it was written by a newer release of unibusctl").
			WithHint("install the release that the nodes run")
	case err != nil, r.Version < 1, len(r.History) == 0, r.Inventory == "":
		return nil, bus.E(bus.Invalid, "the record of applied changes is damaged")
	}
	return &r, nil
}

// Encode returns the content of the file at Path.
func (r *Record) Encode() []byte {
	data, _ := json.MarshalIndent(r, "", "  ") // it has only strings, numbers and times
	return append(data, '\n')
}

// Last returns the newest revision.
func (r *Record) Last() Revision {
	if r == nil {
		return Revision{}
	}
	return r.History[len(r.History)-1]
}

// Revision returns the number of the newest revision, or 0.
func (r *Record) Revision() int { return r.Last().Number }

// Newest returns the record that counts. The time decides only between runs that have reached no node in common.
func Newest(records ...*Record) (newest *Record) {
	for _, r := range records {
		isLaterTwin := r.Revision() == newest.Revision() && r.Last().At.After(newest.Last().At)
		if r.Revision() > newest.Revision() || isLaterTwin {
			newest = r
		}
	}
	return newest
}

// Complete returns shipped together with the recorded items that a run leaves as they are, such as the programs.
func (r *Record) Complete(shipped Items) Items {
	all := Items{}
	if r != nil {
		maps.Copy(all, r.Items)
	}
	maps.DeleteFunc(all, func(item Item, _ string) bool { return item.Kind().IsDeclared() })
	maps.Copy(all, shipped)
	return all
}

// Next returns the record that follows r. It gives the revision its number.
func (r *Record) Next(files Files, items Items, revision Revision) *Record {
	revision.Number = r.Revision() + 1
	revision.At = revision.At.UTC().Truncate(time.Second)
	revision.Changes = append([]Change{}, revision.Changes...)
	next := &Record{Version: recordVersion, Files: files, Items: items, Former: map[Item][]string{}, History: []Revision{revision}}
	if r == nil {
		return next
	}
	next.History = lastOf(slices.Concat(r.History, next.History), maxHistory)
	for item, value := range items {
		if item.Kind().IsDeclared() || item.Kind() == Rollback {
			continue
		}
		former := append(slices.Clone(r.Former[item]), r.Items[item])
		former = slices.DeleteFunc(former, func(v string) bool { return v == value || v == "" })
		if len(former) > 0 {
			next.Former[item] = lastOf(former, maxFormer)
		}
	}
	return next
}

func lastOf[T any](list []T, n int) []T { return list[max(0, len(list)-n):] }

// Undone returns the changes with which a directory that wants these items would undo what it has not seen. If seen is nil, it has
// seen nothing, and every difference counts. It may return to former values of the kinds in chosen, which the operator has named.
func (r *Record) Undone(wanted Items, seen Seen, chosen ...Kind) (undone []Change) {
	if r == nil {
		return nil
	}
	for _, c := range Diff(r.Items, wanted.Without(Rollback)) { // whatever is installed may undo a rollback
		kind := c.Item.Kind()
		isUnseen := seen == nil || seen[c.Item] != Digest([]byte(r.Items[c.Item]))
		isOutdated := slices.Contains(r.Former[c.Item], wanted[c.Item]) && !slices.Contains(chosen, kind)
		isUnrecorded := !kind.IsDeclared() && r.Items[c.Item] == ""
		if (isUnseen || isOutdated) && !isUnrecorded {
			undone = append(undone, c)
		}
	}
	return undone
}

// UndoneNames returns those changes of Undone that decide which names the nodes' certificates have.
func (r *Record) UndoneNames(declared Items, seen Seen) []Change {
	return slices.DeleteFunc(r.Undone(r.Complete(declared), seen), func(c Change) bool {
		return c.Item.Kind() != Node && c.Item != Setting.Item("API_AUTHORITIES")
	})
}

// LastChangeOf returns the newest revision that has changed one of the items, or else the newest of all.
func (r *Record) LastChangeOf(changes []Change) Revision {
	isAmong := func(c Change) bool {
		return slices.ContainsFunc(changes, func(other Change) bool { return other.Item == c.Item })
	}
	for _, revision := range slices.Backward(r.History) {
		if slices.ContainsFunc(revision.Changes, isAmong) {
			return revision
		}
	}
	return r.Last()
}
