package backup

import (
	"slices"
	"time"

	"unibus.internal/bus"
	"unibus.internal/internal/control/rescue"
)

// This file restores the messages and files of a backup with the records of a newer state backup.

// StateFile identifies the state backup (control-plane records only) that a restore used in addition to the full backup.
type StateFile struct {
	File      string    `json:"file"`
	CreatedAt time.Time `json:"created_at"`
	SHA256    string    `json:"sha256" doc:"Empty for the nodes' own state backup."`
}

// stateOverlay records that Overlay replaced a backup's records with those of a newer state backup.
type stateOverlay struct {
	StateFile
	skipped []*RoomReport // contents of rooms that were purged between the two backups
}

// Overlay replaces the backup's control-plane records with those of state, a newer records-only backup. The file of
// state may be closed afterwards. Overlay returns any error from rescue.Combine.
//
// The newer records also apply to the restored contents: a room that was purged between the two backups stays empty,
// and deleted messages stay deleted.
func (r *Restorable) Overlay(state *Restorable) error {
	snap, err := rescue.Combine(r.snap, state.snap)
	if err != nil {
		return err
	}

	if err := r.addAccessLogOf(state); err != nil {
		return err
	}
	if state.applied != nil {
		r.applied = state.applied // the configuration files from which the cluster was installed
	}
	r.useNewerRecords(StateFile{state.path, state.CreatedAt, state.Digest}, snap)
	return nil
}

// useNewerRecords replaces the records to be restored with snap, which comes from the given state backup.
func (r *Restorable) useNewerRecords(from StateFile, snap *rescue.Snapshot) {
	if r.state == nil {
		r.state = &stateOverlay{}
	}
	r.state.StateFile = from
	r.snap = snap

	// Drop the contents of rooms that no longer exist, and report them as skipped.
	kept := map[bus.RoomID]bool{}
	for _, room := range snap.UnpurgedRooms() {
		kept[room.ID] = true
	}
	const why = "the room is purged in the state backup, or its record there cannot be read"
	r.rooms = slices.DeleteFunc(r.rooms, func(c *RoomContents) bool {
		if kept[c.Room] {
			return false
		}
		if c.LastSeq > 0 {
			r.state.skipped = append(r.state.skipped,
				&RoomReport{Room: c.Room, Kind: "messages", Count: c.Messages, LastSeq: c.LastSeq, Action: ActionSkip, Reason: why})
		}
		if c.Files > 0 {
			r.state.skipped = append(r.state.skipped,
				&RoomReport{Room: c.Room, Kind: "files", Count: uint64(c.Files), Bytes: c.Bytes, Action: ActionSkip, Reason: why})
		}
		return true
	})
}

// StateAt returns when the control-plane records to be restored were backed up.
func (r *Restorable) StateAt() time.Time {
	if r.state != nil {
		return r.state.CreatedAt
	}
	return r.CreatedAt
}
