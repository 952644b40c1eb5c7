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
	maxFormer     = 50  // former values per item
)

// Record describes the configuration that was last applied to a cluster, and its history. It contains no secret keys. A
// nil *Record stands for a cluster that has no record yet.
//
// It is written before the files that it describes, so that it also protects an interrupted change.
type Record struct {
	Version int `json:"version"`
	Files
	Items Items `json:"items"`
	// Former holds the earlier values of keys, CAs and binaries. Git updates an operator's seen file but not those
	// files, so an outdated copy of one has to be recognized by its value.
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
	// Activates is set if the command also reloads and restarts services. If it is interrupted, the next such command
	// continues its changes.
	Activates bool `json:"activates" doc:"False if files were copied to the nodes without being put into use."`
}

func (r Revision) String() string {
	return fmt.Sprintf("revision %d, by %s on %s", r.Number, r.By, r.At.UTC().Format("2006-01-02 15:04 UTC"))
}

// Parse decodes a record. It returns a bus.Conflict error if a later release wrote it, and bus.Invalid if it is
// corrupt.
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
	data, _ := json.MarshalIndent(r, "", "  ") // can't fail for strings, numbers and times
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

// IsRolledBack reports whether the newest revision is a rollback. r then still describes the configuration from before
// that rollback, because a rollback only restores the nodes' files.
func (r *Record) IsRolledBack() bool {
	changes := r.Last().Changes
	return len(changes) > 0 && changes[0].Item.Kind() == Rollback
}

// Newest returns the record with the highest revision number. A tie is broken by time, and arises only if two runs of
// unibusctl wrote their records to disjoint sets of nodes. Records may be nil, which their methods accept.
func Newest(records ...*Record) (newest *Record) {
	for _, r := range records {
		winsTie := r.Revision() == newest.Revision() && r.Last().At.After(newest.Last().At)
		if r.Revision() > newest.Revision() || winsTie {
			newest = r
		}
	}
	return newest
}

// Complete returns the full configuration that results from installing the items in shipped on the cluster that r
// describes. Items from nodes.env and nats.conf ("declared" items) are taken only from shipped. Other items, such as
// binaries, keep their recorded value unless shipped has one. r may be nil.
func (r *Record) Complete(shipped Items) Items {
	all := Items{}
	if r != nil {
		maps.Copy(all, r.Items)
	}
	maps.DeleteFunc(all, func(item Item, _ string) bool { return item.Kind().IsDeclared() })
	maps.Copy(all, shipped)
	return all
}

// Next returns a new record that follows r, with the given files and items. It numbers revision and appends it to the
// history. r may be nil.
func (r *Record) Next(files Files, items Items, revision Revision) *Record {
	revision.Number = r.Revision() + 1
	revision.At = revision.At.UTC().Truncate(time.Second)
	revision.Changes = append([]Change{}, revision.Changes...) // not nil, so that it is encoded as []
	next := &Record{Version: recordVersion, Files: files, Items: items, Former: map[Item][]string{}, History: []Revision{revision}}
	if r == nil {
		return next
	}

	next.History = lastOf(slices.Concat(r.History, next.History), maxHistory)

	// Remember the earlier values of keys, CAs and binaries, so that outdated copies of them can be recognized.
	for item, value := range items {
		// Skip the items that come from nodes.env or nats.conf, and the marker of the last rollback.
		if item.Kind().IsDeclared() || item.Kind() == Rollback {
			continue
		}

		// Add the value that is being replaced, and drop any that is empty or current again.
		former := append(slices.Clone(r.Former[item]), r.Items[item])
		former = slices.DeleteFunc(former, func(v string) bool { return v == value || v == "" })
		if len(former) > 0 {
			next.Former[item] = lastOf(former, maxFormer)
		}
	}
	return next
}

func lastOf[T any](list []T, n int) []T { return list[max(0, len(list)-n):] }

// WouldUndo protects a cluster from an operator whose files are out of date. r is what the cluster has now, and wanted
// is what the operator would install. It returns the differences that would undo somebody's change by accident.
//
// That is the case for an item, such as an account or a key, in either of two situations:
//   - It has changed since the operator's files were last in sync. seen has each item's digest from that time, or is
//     nil if unknown.
//   - The operator has one of its earlier values, such as a replaced key. That is allowed for the kinds in chosen,
//     which the operator selected on purpose.
func (r *Record) WouldUndo(wanted Items, seen Seen, chosen ...Kind) (accidental []Change) {
	if r == nil {
		return nil
	}

	// After a rollback, the record has a marker item. Installing anything could undo that rollback, so the marker must
	// always be examined. Removing it from wanted ensures that it appears as a difference.
	for _, c := range Diff(r.Items, wanted.Without(Rollback)) {
		kind := c.Item.Kind()
		isUnseen := seen == nil || seen[c.Item] != Digest([]byte(r.Items[c.Item]))
		isFormerValue := slices.Contains(r.Former[c.Item], wanted[c.Item]) && !slices.Contains(chosen, kind)

		// If a key, CA or binary was never recorded, installing one undoes nothing. That doesn't hold for the items
		// that are declared in nodes.env or nats.conf, which somebody may have removed.
		isUnrecorded := !kind.IsDeclared() && r.Items[c.Item] == ""
		if (isUnseen || isFormerValue) && !isUnrecorded {
			accidental = append(accidental, c)
		}
	}
	return accidental
}

// UndoneNames is [Record.WouldUndo] restricted to the changes that affect the names in the nodes' certificates. declared
// holds the items from the operator's nodes.env and nats.conf.
func (r *Record) UndoneNames(declared Items, seen Seen) []Change {
	return slices.DeleteFunc(r.WouldUndo(r.Complete(declared), seen), func(c Change) bool {
		return c.Item.Kind() != Node && c.Item != Setting.Item("API_AUTHORITIES")
	})
}

// LastChangeOf returns the newest revision in r's history that changed any of the items that changes refer to. If there
// is none, it returns r's latest revision.
func (r *Record) LastChangeOf(changes []Change) Revision {
	touchesSameItem := func(c Change) bool {
		return slices.ContainsFunc(changes, func(other Change) bool { return other.Item == c.Item })
	}
	for _, revision := range slices.Backward(r.History) {
		if slices.ContainsFunc(revision.Changes, touchesSameItem) {
			return revision
		}
	}
	return r.Last()
}
